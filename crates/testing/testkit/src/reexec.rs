//! Runs the calling test again in a child process: to have process-wide state to itself, or as a server to be killed.
//!
//! `cargo test` runs the tests of a binary as threads of one process, and names each thread after its test.

use crate::command::run;
use std::ffi::OsStr;
use std::process::Command;

/// In a child process, the name of its test and then its arguments, one a line.
const CHILD: &str = "ISOPOD_TEST_CHILD";

/// As the first statement of a test that returns `()`, runs the rest of it in a process without other tests.
#[macro_export]
macro_rules! own_process {
    () => {
        let test = $crate::CurrentTest::get();
        if test.child_arguments().is_none() {
            return test.run_in_child();
        }
    };
}

/// The test that is running.
#[derive(Debug, Clone)]
pub struct CurrentTest {
    name: String,
}

impl CurrentTest {
    /// Must be called on the test's own thread, not in a spawned task.
    pub fn get() -> Self {
        Self { name: std::thread::current().name().expect("a test's thread has its name").to_owned() }
    }

    /// The arguments given to [`command`](Self::command), if this process is a child of this test.
    pub fn child_arguments(&self) -> Option<Vec<String>> {
        let value = std::env::var(CHILD).ok()?;
        let mut lines = value.split('\n');
        (lines.next()? == self.name).then(|| lines.map(str::to_owned).collect())
    }

    /// A command that runs only this test. Its standard output also has the lines of the test harness.
    pub fn command(&self, arguments: &[&str]) -> Command {
        self.command_with(|program| Command::new(program), arguments)
    }

    /// As [`command`](Self::command), where `launcher` makes a command that runs the given program.
    pub fn command_with(&self, launcher: impl FnOnce(&OsStr) -> Command, arguments: &[&str]) -> Command {
        let mut command = launcher(std::env::current_exe().expect("the test binary has a path").as_os_str());
        command.args([self.name.as_str(), "--exact", "--nocapture"]);
        command.env(CHILD, [&[self.name.as_str()][..], arguments].concat().join("\n"));
        command
    }

    /// Panics unless the test passes in a child process. For [`own_process!`](crate::own_process!).
    #[doc(hidden)]
    pub fn run_in_child(&self) {
        let child = run(&mut self.command(&[]), None).expect("the test binary starts");
        let passed = child.ok && child.out.contains("test result: ok. 1 passed");
        assert!(passed, "the test failed in its own process:\n{}\n{}", child.out, child.err);
    }
}
