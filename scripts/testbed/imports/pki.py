"""Certificates for the servers and the clients, made with the openssl command."""

import subprocess
from pathlib import Path

# `near` is below one intermediate, and `far` below two.
CLIENTS = ("client", "foreign", "revoked", "near", "far")

_KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2")


def make(folder: Path) -> None:
    """Writes NAME.crt, NAME.key, NAME.pem with both, and ca.crl."""

    def openssl(*arguments: str) -> None:
        subprocess.run(["openssl", *arguments], cwd=folder, check=True, capture_output=True)

    def issue(name: str, common_name: str, chain: list[str], *, is_ca: bool = False) -> None:
        signer = ("-CA", f"{chain[0]}.crt", "-CAkey", f"{chain[0]}.key") if chain else ()
        names = () if is_ca else ("-addext", f"subjectAltName=DNS:{common_name}")
        kind = ("-addext", f"basicConstraints=critical,CA:{str(is_ca).upper()}")
        openssl(
            "req", "-x509", *_KEY, *signer, *names, *kind, "-subj", f"/CN={common_name}", "-keyout", f"{name}.key", "-out", f"{name}.crt"
        )
        parts = [f"{name}.crt", *(f"{issuer}.crt" for issuer in chain[:-1]), f"{name}.key"]
        (folder / f"{name}.pem").write_text("".join((folder / part).read_text() for part in parts))

    for name, chain in (("ca", []), ("ca2", []), ("upper", ["ca"]), ("lower", ["upper", "ca"])):
        issue(name, name, chain, is_ca=True)
    issue("server", "a.example", ["ca"])
    issue("second", "b.example", ["ca"])
    for name, chain in zip(CLIENTS, (["ca"], ["ca2"], ["ca"], ["upper", "ca"], ["lower", "upper", "ca"]), strict=True):
        issue(name, name, chain)
    (folder / "index").touch()
    (folder / "ca.cnf").write_text("[ca]\ndefault_ca = own\n[own]\ndatabase = index\ndefault_md = sha256\ndefault_crl_days = 2\n")
    authority = ("ca", "-config", "ca.cnf", "-cert", "ca.crt", "-keyfile", "ca.key")
    openssl(*authority, "-revoke", "revoked.crt")
    openssl(*authority, "-gencrl", "-out", "ca.crl")
