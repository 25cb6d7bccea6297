"""The end-to-end test that `deploy/e2e.sh` runs. Start reading at `steps`; `scenario` checks the invariants."""
