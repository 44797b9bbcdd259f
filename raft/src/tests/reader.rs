//! The cache of names over a real state.

use std::sync::Arc;

use millrace_api::config::BasinConfig;
use millrace_api::id::*;
use millrace_metadata::apply::apply;
use millrace_metadata::command::*;
use millrace_metadata::state::table::{AppliedTable, ReadTable};
use millrace_metadata::state::txn::Txn;
use proptest::prelude::*;

use crate::reader::StateReader;
use crate::store::state::StateDb;
use crate::testing::harness::*;
use crate::testing::random::{self, basin};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn cached_lookups_equal_the_rows_after_every_command(commands in random::commands(120)) {
        let db = Arc::new(StateDb::in_memory().unwrap());
        let (state, mut model) = (StateReader::new(db.clone()), Model::default());
        // So that a name changes hands in every run.
        let recreation: [Command; 9] = [
            create_basin(BasinConfig::default()).into(),
            create_stream("s4", 100).into(),
            delete_stream("s4").into(),
            PurgeStream { stream: StreamId(100) }.into(),
            create_stream("s4", 101).into(),
            SetVersion { version: millrace_metadata::version::VERSION_MAX }.into(),
            delete_stream("s4").into(),
            crate::testing::durable::create("s4", 102).into(),
            PurgeStream { stream: StreamId(101) }.into(),
        ];
        for command in commands.into_iter().chain(recreation) {
            let command = random::steer(&mut model, command);
            let _ = model.run(command.clone());
            let mut txn = Txn::new(&*db);
            let at = model.state.row::<AppliedTable>(&()).unwrap().unwrap().last.unwrap();
            let _ = apply(&mut txn, &command, at).unwrap();
            db.commit(txn.into_changes()).unwrap();

            prop_assert_eq!(state.cached_channels().unwrap().to_vec(), state.channels().unwrap());
            for basin_name in [basin(0), basin(1), basin_name()] {
                let basin = state.basin(&basin_name).unwrap();
                for name in (0..5).map(|s| stream_name(&format!("s{s}"))) {
                    let row = basin.as_ref().and_then(|basin| state.stream(basin.id, &name).unwrap());
                    let found = state.cached_stream(&basin_name, &name).or_else(|| {
                        state.find_stream(basin.as_ref()?, &name).unwrap()
                    });
                    prop_assert_eq!(found.as_deref(), row.as_ref());
                }
            }
        }
    }
}
