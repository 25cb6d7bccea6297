"""Downloads Kafka and the schema registry with Maven. Can be run as a script."""

import fcntl
import os
import subprocess
import tempfile
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]
DOWNLOADS = Path(os.environ.get("STOA_KAFKA_DOWNLOADS", REPOSITORY / "target/kafka")).resolve()
REGISTRY_VERSION = "3.3.3"
REGISTRY_JAR = DOWNLOADS / f"apicurio-{REGISTRY_VERSION}/quarkus-run.jar"


def download() -> None:
    DOWNLOADS.mkdir(parents=True, exist_ok=True)
    with (DOWNLOADS / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        subprocess.run([REPOSITORY / "deploy/kafka.sh", "fetch"], check=True)
        if not REGISTRY_JAR.exists():
            _download_registry()


def _download_registry() -> None:
    with tempfile.TemporaryDirectory(dir=DOWNLOADS) as work:
        artifact = f"-Dartifact=io.apicurio:apicurio-registry-app:{REGISTRY_VERSION}:tar.gz:all"
        command = ["mvn", "--quiet", "--batch-mode", "dependency:copy", artifact, "-DoutputDirectory=."]
        subprocess.run(command, cwd=work, check=True)
        unpacked = Path(work, "unpacked")
        unpacked.mkdir()
        subprocess.run(["tar", "-xzf", *Path(work).glob("*.tar.gz")], cwd=unpacked, check=True)
        unpacked.rename(REGISTRY_JAR.parent)


if __name__ == "__main__":
    download()
