//! A node that takes over a large account loads pages on demand from the packs that the previous owner left
//! on the volume.

use store::index::spill::SpillFile;

use super::*;

/// Simulates a move to a node that has never owned the account.
fn switch_node(world: &mut World) {
    world.paging.fs = Arc::new(SimFs::new(10));
}

fn shared(kind: StoreKind) -> (World, Picture) {
    let (mut world, _, picture) = large_on(Volume::Shared, kind);
    switch_node(&mut world);
    (world, picture)
}

fn packs(world: &World) -> Vec<PathBuf> {
    paths(world, "p").into_iter().filter(|path| path.extension().is_some()).collect()
}

/// Runs `work` and counts its reads of checkpoints and of packs.
fn reads(volume: &SimFs, work: impl FnOnce()) -> [usize; 2] {
    let read = trace_calls(volume, Operation::Read, work);
    ["c", "p"].map(|part| {
        read.iter().filter(|path| path.starts_with(Path::new("/mail/ada/.roost").join(part))).count()
    })
}

fn select(world: &mut World) -> Owner {
    let mut owner = world.open();
    owner.tick(world.now);
    rescan(world, &mut owner);
    let inbox = owner.snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap();
    assert_eq!((inbox.len(), inbox.first_unseen()), (MESSAGES, Some(MESSAGES - 100)));
    owner
}

#[test]
fn select_on_a_new_node_reads_one_page_and_no_checkpoint_or_message_directory() {
    for kind in [StoreKind::Maildir, StoreKind::Mdbox] {
        let (mut world, before) = shared(kind);
        let volume = world.sim.clone();
        // Expect the page table and the directory times, each with its header, and one page. The simulator
        // makes one read in eight a short read.
        let [of_checkpoints, of_packs] = reads(&volume, || drop(select(&mut world)));
        assert!(of_checkpoints == 0 && (3..=8).contains(&of_packs), "{kind:?}: {of_checkpoints}, {of_packs}");
        switch_node(&mut world);
        let listed = trace_calls(&volume, Operation::ReadDir, || drop(select(&mut world)));
        assert!(!listed.contains(&"/mail/ada/Maildir/cur".into()), "{listed:?}");
        let mut owner = world.open();
        assert_eq!(reads(&volume, || assert_eq!(picture(&owner), before))[0], 0);
        owner.tick(world.now);
        assert_eq!(kinds(&mut owner), []);
    }
}

#[test]
fn a_handover_avoids_a_listing_without_hiding_external_changes() {
    let (mut world, _) = shared(StoreKind::Maildir);
    let (volume, cur) = (world.sim.clone(), Path::new("/mail/ada/Maildir/cur"));
    let mut owner = select(&mut world);
    let delivery = world.append("other", &["new"]);
    world.run(&mut owner, delivery);
    owner.hand_over(world.now);
    switch_node(&mut world);
    assert!(!trace_calls(&volume, Operation::ReadDir, || drop(select(&mut world))).contains(&cur.into()));
    world.later(3);
    let file = volume.read_dir(cur).unwrap().into_iter().map(|file| file.name.into_string().unwrap());
    let file = file.into_iter().find(|name| name.ends_with(":2,S")).unwrap();
    volume.rename(&cur.join(&file), &cur.join(file.replace(":2,S", ":2,RS"))).unwrap();
    switch_node(&mut world);
    let inbox = &picture(&select(&mut world)).mailboxes["INBOX"].messages;
    assert_eq!(inbox.values().filter(|(_, flags)| flags.iter().any(|flag| flag == "\\Answered")).count(), 1);
}

#[test]
fn an_open_account_eventually_copies_all_pages_to_the_local_disk() {
    let (mut world, before) = shared(StoreKind::Mdbox);
    let (mut owner, volume) = (select(&mut world), world.sim.clone());
    (0..5).for_each(|_| stay_idle(&mut world, &mut owner));
    assert_eq!(owner.next_page_fetch(), None);
    assert_eq!(reads(&volume, || assert_eq!(picture(&owner), before)), [0, 0]);
    drop(owner);
    assert_eq!(world.open().next_page_fetch(), None);
}

#[test]
fn each_owner_packs_its_changed_pages_and_old_packs_are_removed() {
    let (mut world, _) = shared(StoreKind::Mdbox);
    let volume = world.sim.clone();
    let lengths = |world: &World| {
        packs(world).iter().map(|pack| volume.metadata(pack).unwrap().length).collect::<Vec<_>>()
    };
    let (whole, mut short) = (lengths(&world).iter().sum::<u64>(), 0);
    for round in 1..=80 {
        let mut owner = None;
        assert_eq!(reads(&volume, || owner = Some(world.open()))[0], 0, "{round}");
        let mut owner = owner.unwrap();
        flag(&mut world, &mut owner, &[round * 15], "\\Flagged");
        world.run(&mut owner, Maintenance::Flush);
        short += u32::from(*lengths(&world).last().unwrap() < whole / 4);
        assert!(lengths(&world).iter().sum::<u64>() < 3 * whole, "{round}");
        assert_eq!(kinds(&mut owner), []);
        switch_node(&mut world);
    }
    assert!((60..80).contains(&short), "{short}");
    let after = picture(&world.open());
    world.paging.messages_min = usize::MAX;
    world.paging.names_min = usize::MAX;
    packs(&world).iter().for_each(|pack| volume.unlink(pack).unwrap());
    switch_node(&mut world);
    assert_eq!(picture(&world.open()), after, "as the checkpoints have it");
}

#[test]
fn a_garbled_or_missing_pack_loses_no_data_and_is_reported() {
    for (is_newest, from) in [(true, Some(0)), (true, None), (false, Some(5000)), (false, None)] {
        let (mut world, _) = shared(StoreKind::Mdbox);
        let mut owner = world.open();
        flag(&mut world, &mut owner, &[3], "\\Flagged");
        world.run(&mut owner, Maintenance::Flush);
        let (after, all) = (picture(&owner), packs(&world));
        let pack = if is_newest { all.last() } else { all.first() }.filter(|_| all.len() > 1).unwrap();
        from.map_or_else(|| world.sim.unlink(pack).unwrap(), |from| garble(&world.sim, pack, from));
        switch_node(&mut world);
        let mut owner = world.open();
        assert_eq!(picture(&owner), after);
        owner.tick(world.now);
        // The newest pack holds the page table. Without it the owner never uses the packs, so it reports
        // nothing.
        let told: Vec<_> =
            owner.take_healed().iter().map(|healed| (healed.kind, healed.file.clone())).collect();
        assert_eq!(
            told,
            Vec::from_iter((!is_newest).then(|| (DamageKind::Cache, pack.display().to_string())))
        );
        flag(&mut world, &mut owner, &[4], "\\Flagged");
        world.run(&mut owner, Maintenance::Flush);
        let (after, volume) = (picture(&owner), world.sim.clone());
        switch_node(&mut world);
        assert_eq!(reads(&volume, || assert_eq!(picture(&world.open()), after))[0], 0);
    }
}

#[test]
fn pages_from_a_failed_pack_write_go_into_the_next_pack() {
    let (mut world, _) = shared(StoreKind::Mdbox);
    let (mut owner, volume, before) = (world.open(), world.sim.clone(), packs(&world));
    volume.fail_when(ErrorKind::NoSpace, |call| {
        call.operation == Operation::Sync && call.path.extension().is_some_and(|end| end == "pages")
    });
    flag(&mut world, &mut owner, &[3], "\\Flagged");
    world.run(&mut owner, Maintenance::Flush);
    volume.clear_faults();
    assert_eq!(packs(&world), before);
    drop(owner);
    let mut owner = world.open();
    flag(&mut world, &mut owner, &[1000], "\\Flagged");
    world.run(&mut owner, Maintenance::Flush);
    let after = picture(&owner);
    switch_node(&mut world);
    assert_eq!(reads(&volume, || assert_eq!(picture(&world.open()), after))[0], 0);
}

#[test]
fn packs_are_not_used_after_the_page_file_was_invalidated() {
    let (mut world, before) = shared(StoreKind::Mdbox);
    drop(world.open());
    SpillFile::invalidate(&*world.paging.fs, &world.paging.path);
    let volume = world.sim.clone();
    let [of_checkpoints, of_packs] = reads(&volume, || assert_eq!(picture(&world.open()), before));
    assert!(of_checkpoints > 0 && of_packs == 0);
}

#[test]
fn the_first_owner_to_read_the_checkpoint_writes_packs_even_without_changes() {
    let (mut world, _) = shared(StoreKind::Mdbox);
    let volume = world.sim.clone();
    packs(&world).iter().for_each(|pack| volume.unlink(pack).unwrap());
    assert!(reads(&volume, || drop(select(&mut world)))[0] > 0);
    switch_node(&mut world);
    assert_eq!(reads(&volume, || drop(select(&mut world)))[0], 0);
}

#[test]
fn an_account_that_is_emptied_leaves_no_packs() {
    let (mut world, _) = shared(StoreKind::Mdbox);
    world.limits.whole_checkpoint_bytes = 1 << 20;
    world.limits.hold = std::time::Duration::ZERO;
    let mut owner = world.open();
    let which = Expunge::Exactly(uids(&(2..=MESSAGES).collect::<Vec<_>>()));
    let mailbox = id_of(&owner, "INBOX").into();
    world.run(&mut owner, Change::Expunge { mailbox, which });
    world.run(&mut owner, Maintenance::Flush);
    assert_eq!(packs(&world), Vec::<PathBuf>::new());
}

#[test]
fn pages_are_not_fetched_into_the_local_disks_reserved_space() {
    let (mut world, before) = shared(StoreKind::Mdbox);
    let disk = SimFs::new(11);
    world.paging.fs = Arc::new(disk.clone());
    let mut owner = select(&mut world);
    disk.full_after(Some(100 << 20));
    let written = trace_calls(&disk, Operation::Write, || {
        (0..5).for_each(|_| stay_idle(&mut world, &mut owner));
        assert_eq!(picture(&owner), before);
    });
    assert!(written.is_empty() && owner.next_page_fetch().is_some());
}
