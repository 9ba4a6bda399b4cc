//! A host file and the command line add to the tables of the shared file.

use std::fs;

use ostrakon_harness::fixture::Fixture;

use crate::configuration::service_file;

#[test]
fn program_gets_the_variables_of_both_files_and_the_command_line() {
    let fixture = Fixture::formatted("1");
    let seen = fixture.image().with_file_name("seen");
    let shared = format!(
        "[program]\nexec = ['sh', '-c', 'echo $DATA $ID $ZONE $MODE >$0', {seen:?}]\non-exit = 'leave'\n\
         [program.environment]\nDATA = '/srv'\nID = 0\nMODE = 'shared'"
    );
    let file = service_file(&fixture, &shared, "[program.environment]\nID = 1\nZONE = 'a'");

    fixture.expect(0, &["run", &file, "--environment", "MODE=given"]);
    assert_eq!(fs::read_to_string(seen).unwrap(), "/srv 1 a given\n");
}
