"""The acceptance test that `deploy/acceptance.sh` runs on any cluster, through kubectl and Helm alone.

Start reading at `steps`. `scenario` checks the invariants.
"""
