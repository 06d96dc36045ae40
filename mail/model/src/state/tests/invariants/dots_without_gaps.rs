//! I9: a site's version vector covers exactly the operations that it has applied. An operation that arrives
//! before its predecessor is rejected.

use crate::state::Applied;
use crate::state::tests::exhaustive::Case;

pub(super) fn check(case: &mut Case<'_>) -> Result<(), String> {
    let issued = &case.history.issued;
    for (at, one) in issued.iter().enumerate() {
        let replica = one.record.dot.rid();
        let own = issued.iter().filter(|other| other.site == one.site).count() as u64;
        if case.state.version().seq(replica) != own {
            return Err(format!("the version says something else of the site that did {at}"));
        }
    }
    let last = issued.len() - 1;
    let Some(before) = issued[..last].iter().rposition(|issued| issued.site == issued_by(case, last)) else {
        return Ok(());
    };
    let mut lacking = case.history.state(case.history.without(before)).clone();
    match case.history.deliver(&mut lacking, last) {
        Applied::Gap => Ok(()),
        Applied::Known | Applied::Done(_) => Err(format!("{last} is taken without {before}")),
    }
}

fn issued_by(case: &Case<'_>, at: usize) -> usize {
    case.history.issued[at].site
}
