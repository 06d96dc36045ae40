//! The `foreverypart` extension (RFC 5703 §3): a loop over MIME parts, and `break`.

use crate::SieveError;
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::program::Block;
use crate::run::{Flow, Run};
use crate::text;
use crate::tree::Node;

pub(crate) fn read(checker: &mut Checker, node: &Node) -> Result<Block, SieveError> {
    let mut arguments = Arguments::of(node);
    checker.needs("foreverypart", "'foreverypart'", node.line)?;
    let name = arguments.tag_text("name")?.map(str::to_owned);
    let (Some(block), []) = (&node.block, node.tests.as_slice()) else {
        return Err(arguments.error("a block in braces must follow, and no test"));
    };
    arguments.end()?;

    checker.reads_body = true;
    checker.loops.push(name);
    let block = checker.block(block);
    checker.loops.pop();
    Ok(block)
}

/// Parses `break`. Returns the number of loops that it exits in addition to the innermost.
pub(crate) fn read_break(checker: &Checker, a: &mut Arguments<'_>) -> Result<usize, SieveError> {
    checker.needs("foreverypart", "'break'", a.line)?;
    let name = a.tag_text("name")?;
    let mut loops = checker.loops.iter().rev();
    let found = loops.position(|known| name.is_none_or(|name| known.as_deref() == Some(name)));
    found.ok_or_else(|| match name {
        Some(name) => {
            let name = text::cut(name, 40);
            a.error(format!("it is not inside 'foreverypart :name \"{name}\"'"))
        }
        None => a.error("it is not inside 'foreverypart'"),
    })
}

/// Runs the block for the message and each of its parts. A nested loop visits only the descendants of the
/// outer loop's current part.
pub(crate) fn run(block: &Block, run: &mut Run<'_>) -> Result<Flow, SieveError> {
    let parts = run.parts()?;
    let outer = run.part;
    let (from, to) = match outer {
        None => (0, parts.len()),
        Some(at) => (at + 1, parts.get(at).map_or(at, |part| part.end)),
    };

    let mut flow = Flow::Next;
    for part in from..to {
        run.part = Some(part);
        flow = run.block(block)?;
        if flow != Flow::Next {
            break;
        }
    }
    run.part = outer;

    Ok(match flow {
        Flow::Next | Flow::Break(0) => Flow::Next,
        Flow::Break(others) => Flow::Break(others - 1),
        Flow::Return | Flow::Stop => flow,
    })
}
