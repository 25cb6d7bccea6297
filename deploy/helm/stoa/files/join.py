# Runs `stoa federation join`, unless the cluster has synchronized with a home cluster before. Joining again would make
# it accept a home cluster that has lost changes, such as revocations.
import json
import os
import subprocess
import sys

# The exit status is also 1 if another cluster is down.
output = subprocess.run(["stoa", "federation", "status", "--json"], stdout=subprocess.PIPE, check=False).stdout
if not output:
    sys.exit("cannot read this cluster's status")
status, name = json.loads(output), sys.argv[1]
if status["cluster"] not in (None, name):
    sys.exit(f"join.name: this cluster is called {status['cluster']} in its federation; leave that first")
for cluster in status["clusters"]:
    if cluster["name"] == name and cluster["role"] == "member" and cluster["catalog"]["age_seconds"] is not None:
        print(f"this cluster is already member {name}")
        sys.exit()
os.execvp("stoa", ["stoa", "federation", "join", "--yes", *sys.argv[1:]])
