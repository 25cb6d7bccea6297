//! A child process that cannot outlive this one.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::{Child, ChildStdin, Command};

/// Sends its process group SIGTERM for each line of input, and SIGKILL at the end of input.
const WATCHER_SCRIPT: &str = "trap '' HUP TERM; while read -r line; do kill -s TERM 0; done; kill -s KILL 0";

/// A process that is killed, with its descendants, when this value is dropped or this process exits for any reason.
///
/// It shares a new process group with a shell that reads a pipe from this process. The kernel closes that pipe even
/// after SIGKILL, and the child need not cooperate. Being outside the terminal's process group, it gets no Ctrl-C.
pub(super) struct TiedChild {
    child: Child,
    watcher: ChildStdin,
}

impl TiedChild {
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        // The watcher starts first, so that the child never runs without it.
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", WATCHER_SCRIPT]).env_clear().process_group(0);
        let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let group = shell.id().expect("the shell has not been awaited");
        let watcher = shell.stdin.take().expect("its standard input is a pipe");
        let child = command.process_group(group.cast_signed()).kill_on_drop(true).spawn()?;
        Ok(Self { child, watcher })
    }

    /// Waits until the child exits. Cancel safe.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }

    /// Asks the child to exit, and kills it if it has not done so within `limit`.
    pub(super) async fn stop(mut self, limit: Duration) {
        if self.watcher.write_all(b"\n").await.is_ok() {
            _ = tokio::time::timeout(limit, self.child.wait()).await;
        }
        _ = self.child.kill().await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
    use tokio::process::ChildStdout;

    use super::*;

    /// Only a test that fails waits this long.
    const LIMIT: Duration = Duration::from_secs(60);

    /// Runs a script until it prints a line, and returns the rest of its output.
    async fn start(script: &str) -> (TiedChild, BufReader<ChildStdout>) {
        let mut tied = TiedChild::spawn(Command::new("sh").args(["-c", script]).stdout(Stdio::piped())).unwrap();
        let mut output = BufReader::new(tied.child.stdout.take().unwrap());
        output.read_line(&mut String::new()).await.unwrap();
        (tied, output)
    }

    /// The output ends once the child and all its descendants have exited.
    async fn read_to_end(mut output: BufReader<ChildStdout>) -> String {
        let mut text = String::new();
        tokio::time::timeout(LIMIT, output.read_to_string(&mut text)).await.unwrap().unwrap();
        text
    }

    #[tokio::test]
    async fn dropping_a_child_kills_its_descendants() {
        let (child, output) = start("sleep 100 & echo started; wait; echo survived").await;
        drop(child);
        assert_eq!(read_to_end(output).await, "");
    }

    #[tokio::test]
    async fn a_stopped_child_can_finish_its_work() {
        let (child, output) = start("trap 'echo finished; exit' TERM; sleep 100 & echo started; wait").await;
        child.stop(LIMIT).await;
        assert_eq!(read_to_end(output).await, "finished\n");
    }

    #[tokio::test]
    async fn a_child_that_ignores_the_request_to_stop_is_killed() {
        let (child, output) = start("trap '' TERM; echo started; sleep 100; echo survived").await;
        child.stop(Duration::from_millis(50)).await;
        assert_eq!(read_to_end(output).await, "");
    }
}
