//! Tests of the state with concurrent sites: each row of the conflict table, all short histories, random long
//! ones, and invalid input. `invariants` lists the tests that cover each invariant.

mod exhaustive;
mod forks;
mod garbage;
mod histories;
mod invariants;
mod pairs;
mod reconciliation;
mod recovered;
mod sites;
mod table;
