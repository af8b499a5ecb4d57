"""The files that contenders read: certificates, keys, a deny list, and configurations from the templates in scripts/bench."""

import subprocess
from pathlib import Path

from ..tidegate import GOSSIP_KEY

TEMPLATES = Path(__file__).parents[2] / "bench"
# Number of certificates of the listener "many".
MANY = 200
# Number of denied address ranges, in addition to the clients' own range.
DENIED = 10_000


def fill(template: str, **values: object) -> str:
    text = (TEMPLATES / template).read_text()
    for name, value in values.items():
        text = text.replace(f"@{name}@", str(value))
    return text


def make_secrets(folder: Path) -> None:
    """Creates a P-256 and an RSA certificate, one for devices and brokers that the first has signed, and a gossip key."""
    _make_certificate(folder, "p256", "ec", "-pkeyopt", "ec_paramgen_curve:P-256")
    _make_certificate(folder, "rsa", "rsa:2048")
    generate = ["openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", folder / "device.key"]
    subprocess.run(generate, check=True, capture_output=True)
    _sign(folder, "bench.example", folder / "device.pem")
    keys = folder / "gossip.keys"
    keys.write_text(GOSSIP_KEY + "\n")
    keys.chmod(0o600)


def _make_certificate(folder: Path, name: str, *kind: str) -> None:
    """Writes the file formats of all contenders."""
    command = ["openssl", "req", "-x509", "-newkey", *kind, "-nodes", "-days", "30", "-subj", "/CN=bench.example"]
    command += ["-keyout", folder / f"{name}.key", "-out", folder / f"{name}.crt"]
    subprocess.run(command, check=True, capture_output=True)
    both = (folder / f"{name}.crt").read_text() + (folder / f"{name}.key").read_text()
    (folder / f"{name}.pem").write_text(both)


def make_denied(folder: Path) -> None:
    """Writes a deny list of non-adjacent ranges, as long as a typical public block list."""
    ranges = (f"10.{index // 128}.{index % 128 * 2}.0/24" for index in range(DENIED))
    (folder / "denied.cidr").write_text("\n".join(["127.0.0.0/8", *ranges]) + "\n")


def make_many_certificates(folder: Path) -> None:
    """Creates a directory with signed certificates for many names, which all contenders can read."""
    many = folder / "many"
    if many.exists():
        return
    many.mkdir()
    for name in ["bench.example", *(f"site-{number}.example" for number in range(1, MANY))]:
        _sign(folder, name, many / f"{name}.pem")


def _sign(folder: Path, name: str, path: Path) -> None:
    """Writes a certificate for the devices' key, and that key."""
    key = folder / "device.key"
    command = ["openssl", "req", "-x509", "-CA", folder / "p256.crt", "-CAkey", folder / "p256.key", "-key", key, "-days", "30"]
    command += ["-addext", "basicConstraints=CA:FALSE", "-subj", f"/CN={name}", "-addext", f"subjectAltName=DNS:{name}", "-out", path]
    subprocess.run(command, check=True, capture_output=True)
    path.write_text(path.read_text() + key.read_text())
