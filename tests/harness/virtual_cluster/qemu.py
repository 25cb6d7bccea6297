"""The command line of an emulated machine, and the archive that tells it what to do."""

import io
import tarfile
from collections.abc import Mapping
from pathlib import Path

PROGRAM = "qemu-system-x86_64"
GUEST = Path(__file__).parent / "guest"

# Enough for all pods of a test on one machine. The host provides only the pages that are used.
_MEMORY_MIB = 6144
# More than a container's limit of one, so that a test can tell which of the two a program uses.
_CORES = 2
_KERNEL_OPTIONS = (
    "root=/dev/vda rw init=/init console=ttyS0 quiet panic=-1 net.ifnames=0 "
    # These avoid work that is slow to emulate: switching page tables, reading a timer device, and clearing memory.
    "mitigations=off tsc=reliable transparent_hugepage=madvise init_on_alloc=0 clearcpuid=rep_good"
)


def command(cache: Path, archive: Path) -> list[str]:
    """The console goes to the standard output."""
    return [
        PROGRAM,
        *("-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio"),
        # This model has what NumPy and Arrow need, and no AVX, which is slow to emulate.
        *("-accel", "tcg", "-cpu", "Westmere", "-smp", str(_CORES), "-m", str(_MEMORY_MIB)),
        *("-kernel", str(cache / "kernel"), "-initrd", str(cache / "initrd"), "-append", _KERNEL_OPTIONS),
        # The machines share the disks, and each writes to its own temporary files.
        *_drive(cache / "disk.ext4", "snapshot=on"),
        *_drive(archive, "readonly=on"),
        *_drive(cache / "images.ext4", "snapshot=on"),
        *("-device", "virtio-rng-pci"),
    ]


def write_archive(path: Path, files: Mapping[str, str]) -> None:
    """`guest/init` unpacks `files` at the root, and runs `guest/run-kubelet.sh`."""
    with tarfile.open(path, "w") as archive:
        for name, text in {"start": (GUEST / "run-kubelet.sh").read_text(), **files}.items():
            member = tarfile.TarInfo(name)
            member.size = len(text.encode())
            archive.addfile(member, io.BytesIO(text.encode()))


def _drive(file: Path, option: str) -> tuple[str, str]:
    """The machine names its drives /dev/vda, /dev/vdb and so on."""
    return "-drive", f"file={str(file).replace(',', ',,')},format=raw,if=virtio,{option}"
