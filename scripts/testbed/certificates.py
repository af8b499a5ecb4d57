"""A certificate authority, by OpenSSL. The files of a certificate are NAME.pem and NAME.key, and NAME is its common name."""

import ssl
from collections.abc import Sequence
from pathlib import Path

from .process import run

NEW_KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
DEVICE = ("basicConstraints=CA:FALSE", "extendedKeyUsage=clientAuth")


async def self_signed(folder: Path, name: str, *extensions: str) -> None:
    added = [word for extension in extensions for word in ("-addext", extension)]
    files = ["-keyout", f"{folder}/{name}.key", "-out", f"{folder}/{name}.pem"]
    await run("openssl", "req", "-x509", *NEW_KEY, "-days", "30", "-subj", f"/CN={name}", *added, *files)


class Authority:
    def __init__(self, folder: Path, name: str) -> None:
        self._folder, self._name, self._state = folder, name, folder / f"{name}.state"
        self.certificate, self.revocation_list = folder / f"{name}.pem", folder / f"{name}.crl"

    async def create(self) -> None:
        self._state.mkdir()
        (self._state / "index").touch()
        (self._state / "crlnumber").write_text("01\n")
        (self._state / "ca.cnf").write_text(f"""\
[ca]
default_ca = own
[own]
certificate = {self.certificate}
private_key = {self._folder}/{self._name}.key
database = {self._state}/index
new_certs_dir = {self._state}
crlnumber = {self._state}/crlnumber
crl_extensions = crl
default_crl_days = 30
default_md = sha256
policy = policy
rand_serial = yes
unique_subject = no
[crl]
authorityKeyIdentifier = keyid
[policy]
commonName = supplied
""")
        await self_signed(self._folder, self._name, "basicConstraints=critical,CA:TRUE", "keyUsage=keyCertSign,cRLSign")

    async def issue(self, name: str, extensions: Sequence[str] = DEVICE, years: tuple[int, int] = (2020, 2049)) -> None:
        """Without extensions, the certificate has version 1. A name that is issued again keeps its key."""
        request, extension_file = self._state / f"{name}.csr", self._state / f"{name}.ext"
        if not request.exists():
            await run("openssl", "req", *NEW_KEY, "-subj", f"/CN={name}", "-keyout", f"{self._folder}/{name}.key", "-out", str(request))
        extension_file.write_text("\n".join(extensions))
        options = ["-startdate", f"{years[0]}0101000000Z", "-enddate", f"{years[1]}0101000000Z"]
        options += ["-extfile", str(extension_file)] if extensions else []
        await self._write(self._folder / f"{name}.pem", "-batch", "-notext", "-in", str(request), *options)

    async def revoke(self, name: str) -> None:
        await run("openssl", "ca", "-config", f"{self._state}/ca.cnf", "-revoke", f"{self._folder}/{name}.pem")
        await self._write(self.revocation_list, "-gencrl")

    async def issue_many(self, name: str, count: int) -> list[Path]:
        """Issues certificates with the name and the key of an issued one. Each file is named after its serial number."""
        folder = self._folder / f"{name}.many"
        folder.mkdir()
        options = ["-batch", "-notext", "-days", "30", "-extfile", f"{self._state}/{name}.ext", "-outdir", str(folder)]
        await run("openssl", "ca", "-config", f"{self._state}/ca.cnf", *options, "-infiles", *[f"{self._state}/{name}.csr"] * count)
        return sorted(folder.iterdir())

    async def list_of(self, serials: Sequence[str], years: tuple[int, int] = (2020, 2049)) -> str:
        """Returns a revocation list of exactly these serial numbers, and forgets all other certificates."""
        entries = [f"R\t490101000000Z\t200101000000Z\t{serial}\tunknown\t/CN=device\n" for serial in serials]
        (self._state / "index").write_text("".join(entries))
        dates = ["-crl_lastupdate", f"{years[0]}0101000000Z", "-crl_nextupdate", f"{years[1]}0101000000Z"]
        await self._write(self._state / "list", "-gencrl", *dates)
        return (self._state / "list").read_text()

    def client(self, certificate: str | None = None, version_max: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3) -> ssl.SSLContext:
        """Returns the TLS settings of a client that trusts only this authority."""
        context = ssl.create_default_context(cafile=self.certificate)
        context.maximum_version = version_max
        if certificate:
            context.load_cert_chain(self._folder / f"{certificate}.pem", self._folder / f"{certificate}.key")
        return context

    async def _write(self, file: Path, *options: str) -> None:
        # Renamed, because a server may read it at any time.
        new = self._state / file.name
        await run("openssl", "ca", "-config", f"{self._state}/ca.cnf", *options, "-out", str(new))
        new.rename(file)
