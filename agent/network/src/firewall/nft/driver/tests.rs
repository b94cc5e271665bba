//! Compares incremental updates with full loads, in memory and in a private network namespace.

use std::collections::{BTreeMap, BTreeSet};

use nix::sched::{CloneFlags, unshare};

use super::random_states::RandomStates;
use super::*;
use crate::firewall::nft::change::Change;
use crate::firewall::nft::element::{Class, Field};
use crate::firewall::nft::rule::Term;
use crate::firewall::nft::run;

/// Describes a table's contents, with each slot replaced by its selector and endpoints.
fn behavior(contents: &Change) -> Vec<String> {
    let (mut by_class, mut others) = (BTreeMap::new(), Vec::new());
    for element in contents.elements.keys().filter(|element| element.set != "pools") {
        match element.key[..] {
            [Field::Class(class)] => {
                assert_eq!(by_class.insert(class, (element.set, &element.value)), None);
            }
            _ => others.push(element),
        }
    }
    let mut resolve = |slot: Class| {
        let selector = contents.chains.values().flatten().find_map(|rule| match rule[1] {
            Term::Select(selector, first) if first == slot => Some(selector),
            _ => None,
        });
        let classes = slot.0..slot.0 + selector.map_or(1, |selector| selector.choices());
        // Removing the endpoints proves that no two load balancers share a counter.
        let endpoints = classes.map(|class| by_class.remove(&Class(class)).unwrap());
        format!("{selector:?} {:?}", Vec::from_iter(endpoints))
    };
    let mut lines = Vec::new();
    for element in others {
        lines.push(match element.value[..] {
            [Field::Class(slot)] => format!("{} {:?} {}", element.set, element.key, resolve(slot)),
            _ => format!("{} {element}", element.set),
        });
    }
    let mut ranges = BTreeMap::new();
    for (name, rules) in contents.chains.iter().filter(|(name, _)| !name.starts_with("pool_")) {
        lines.extend(rules.iter().flatten().map(|term| match *term {
            Term::SetClass(slot) => ranges.entry(slot).or_insert_with(|| resolve(slot)).clone(),
            term => format!("{name} {term:?}"),
        }));
    }
    assert!(by_class.is_empty(), "leaked endpoints: {by_class:?}");
    lines
}

#[test]
fn changes_add_up_to_the_full_rules() {
    let (names, mut states) = (InstanceNames::new(""), RandomStates::new(1));
    let mut rules = Rules::new(&names, &states.advance());
    let mut loaded: Vec<Change> = rules.tables.iter().map(|table| table.contents()).collect();
    for step in 0..40 {
        let views = states.advance();
        let (changes, full) = (rules.update(&names, &views).unwrap(), Rules::new(&names, &views));
        for ((loaded, change), full) in loaded.iter_mut().zip(changes).zip(&full.tables) {
            loaded.chains.extend(change.chains);
            for (element, is_added) in change.elements {
                assert_ne!(loaded.elements.contains_key(&element), is_added, "{element:?}");
                loaded.record([element], is_added);
            }
            assert_eq!(behavior(loaded), behavior(&full.contents()), "step {step}");
        }
        assert_eq!(rules.update(&names, &views), Some(vec![Change::default(); 2]));
    }
}

/// Moves the thread to a new network namespace, and loads the next state there.
async fn start(states: &mut RandomStates) -> Option<Nft> {
    if shoal_prereq::lacks_root() || shoal_prereq::lacks_program("nft") {
        return None;
    }
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    let mut nft = Nft::open(InstanceNames::new("")).await.unwrap();
    nft.apply(&states.advance()).await.unwrap();
    Some(nft)
}

/// Lists the chains and set elements of both families' tables.
async fn objects(table: &str) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for family in ["ip", "ip6"] {
        let listing = run(&["list", "table", family, table], "").await.unwrap();
        for object in listing.split_once('\n').unwrap().1.split("\n\t}\n") {
            // Some sets list their elements in the order of insertion.
            let (head, elements) = object.split_once("elements = {").unwrap_or((object, ""));
            let elements = elements.trim_end_matches('}').split(',');
            all.extend(
                elements.map(|element| format!("{family} {} {}", head.trim(), element.trim())),
            );
        }
    }
    all
}

async fn assert_same_as_script(nft: &Nft, script: &str) {
    apply(&script.replace(" shoal", " copy")).await.unwrap();
    let (own, copy) = (objects(&nft.names.table()).await, objects("copy").await);
    assert!(own == copy, "{:#?}", Vec::from_iter(own.symmetric_difference(&copy)));
    delete_tables("copy", &[Family::V4, Family::V6]).await.unwrap();
}

#[tokio::test]
async fn netlink_and_nft_load_the_same_rules() {
    let mut states = RandomStates::new(2);
    let Some(mut nft) = start(&mut states).await else { return };
    for _ in 0..4 {
        let generation = nft.connection.foreign_generation();
        for _ in 0..10 {
            assert!(nft.update(&states.advance()));
        }
        assert_eq!(nft.connection.foreign_generation(), generation);
        assert_same_as_script(&nft, &nft.rules.as_ref().unwrap().script()).await;
        nft.drift.resume();
        assert!(!nft.restore(async {}).await.unwrap(), "another table is not drift");
    }
    assert_same_as_script(&nft, &run(&["list", "ruleset"], "").await.unwrap()).await;
}

/// Returns the first line of each table's listing, whose handle changes if the table is replaced.
async fn table_handles() -> Vec<String> {
    let listing = run(&["--handle", "list", "ruleset"], "").await.unwrap();
    listing.lines().filter(|line| line.starts_with("table ")).map(str::to_owned).collect()
}

#[tokio::test]
async fn restart_refills_the_tables() {
    let mut states = RandomStates::new(4);
    let Some(mut nft) = start(&mut states).await else { return };
    let handles = table_handles().await;
    for _ in 0..3 {
        for _ in 0..10 {
            assert!(nft.update(&states.advance()));
        }
        apply("add chain ip shoal obsolete").await.unwrap();

        nft = Nft::open(InstanceNames::new("")).await.unwrap();
        nft.apply(&states.advance()).await.unwrap();
        assert_eq!(table_handles().await, handles);
        assert_same_as_script(&nft, &nft.rules.as_ref().unwrap().script()).await;
        assert!(
            !nft.restore(async {}).await.unwrap(),
            "the refilled tables should be the baseline"
        );
    }
}

#[tokio::test]
async fn restart_replaces_tables_with_other_hooks() {
    let mut states = RandomStates::new(5);
    let Some(mut nft) = start(&mut states).await else { return };
    for (ours, theirs) in [("priority raw", "priority raw - 1"), ("chain antispoof", "chain old")] {
        apply(&nft.rules.as_ref().unwrap().script().replace(ours, theirs)).await.unwrap();

        nft = Nft::open(InstanceNames::new("")).await.unwrap();
        nft.apply(&states.advance()).await.unwrap();
        assert_same_as_script(&nft, &nft.rules.as_ref().unwrap().script()).await;
    }
}

#[tokio::test]
async fn repairs_external_changes() {
    let mut states = RandomStates::new(3);
    let Some(mut nft) = start(&mut states).await else { return };
    let stale = format!("flush ruleset\n{}", run(&["list", "ruleset"], "").await.unwrap());
    for damage in [
        "delete element ip shoal gateways { 10.0.1.1 }",
        "add element ip6 shoal subnets { fd99::/64 }",
        "flush map ip shoal pools",
        "insert rule ip shoal forward accept",
        "chain ip shoal forward { policy drop; }",
        "add table ip shoal { flags dormant; }",
        stale.as_str(),
    ] {
        apply(damage).await.unwrap();
        // The engine's own transaction must not hide the damage.
        nft.update(&states.advance());
        assert!(nft.restore(async {}).await.unwrap(), "{damage}");
        assert!(!nft.restore(async {}).await.unwrap(), "{damage}");
    }
    apply("flush ruleset").await.unwrap();
    nft.apply(&states.advance()).await.unwrap();
    assert_same_as_script(&nft, &nft.rules.as_ref().unwrap().script()).await;
}
