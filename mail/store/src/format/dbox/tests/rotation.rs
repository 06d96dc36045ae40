//! Tests faults during a file rotation in the middle of a batch.

use nfs_compat::sim::at_every_step;

use super::*;

fn text(number: u8) -> Vec<u8> {
    large(b'a' + number, 600)
}

/// Stages three messages as one batch. A file has space for two.
fn stage_batch(account: &mut Account) -> Result<Vec<Arc<str>>> {
    let mut bases = Vec::new();
    for number in 1..=3 {
        let mut incoming = account.spool.begin();
        incoming.write(&text(number))?;
        let message = incoming.finish()?;
        let new = account.next(message.size, message.wire_size);
        bases.push(account.dbox.stage_new(INBOX, new, Source::Spooled { message: &message, date: None })?);
    }
    account.dbox.sync_staged(&[INBOX])?;
    Ok(bases)
}

#[test]
fn a_fault_during_rotation_keeps_synced_messages_and_allows_new_ones() {
    let prepare = || {
        let sim = SimFs::new(3);
        let mut account = Account::on(Arc::new(sim.clone()), DboxKind::OfMany);
        let storage = account.dbox.root.join(STORAGE);
        account.dbox.writer =
            Writer::new(Arc::clone(&account.fs), storage, ("m.", 1800), Epoch::new(1, 1)).into();
        account.add(INBOX, &text(0));
        (sim.clone(), (sim, account))
    };
    let mut rotations = 0;
    at_every_step(
        prepare,
        |(_, account)| stage_batch(account),
        |(sim, mut account), counted, step| {
            rotations += u32::from(counted.is_ok() && account.files().len() == 2);
            account.all.extend(counted.unwrap_or_default());
            let mut texts: Vec<_> = (0..).map(text).take(account.all.len()).collect();
            // A node that survives the fault reopens the account under the same epoch.
            let epoch = if step.process_survives() { 1 } else { 2 };
            account.dbox = opened(&account.fs, &account.home, DboxKind::OfMany, epoch, NOW_S);
            account.spool = Spool::open(Arc::clone(&account.fs), Path::new("/mail"), 2, 8);
            for number in [8, 9] {
                account.add(INBOX, &text(number));
                texts.push(text(number));
                account.dbox = opened(&account.fs, &account.home, DboxKind::OfMany, epoch, NOW_S);
            }
            sim.crash(step.call);
            assert!(account.all.iter().map(|base| account.text(base)).eq(texts));
        },
    );
    assert!(rotations > 0, "no file was full");
}
