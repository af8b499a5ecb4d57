"""A client that sends its chain as it is, however bad."""

import asyncio
import ssl
import subprocess

from .. import mqtt
from ..connection import Connection
from ..mqtt import Connect, Version
from ..process import bound_to_parent
from ..stream import Target
from .pki import Files

# At a higher level, the client would not send a weak certificate.
CIPHERS = "DEFAULT:@SECLEVEL=0"


class Client:
    def __init__(self, files: Files, version: ssl.TLSVersion) -> None:
        self.files, self._version = files, version
        self._context: ssl.SSLContext | None = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.check_hostname, self._context.verify_mode = False, ssl.CERT_NONE
        self._context.minimum_version = self._context.maximum_version = version
        self._context.set_ciphers(CIPHERS)
        try:
            self._context.load_cert_chain(files.certificates, files.key)
        except ssl.SSLError:
            # Python does not load a certificate with a malformed extension. The openssl program does, but is much slower.
            self._context = None

    async def gets_in(self, host: str, port: int, source: str) -> bool:
        """Returns whether it receives a CONNACK that accepts it."""
        connect = Connect(f"{host}-{source}")
        if not self._context:
            return await self._gets_in_with_program(f"{host}:{port}", source, connect)
        try:
            connection = await Connection.open(await Target(host, port, self._context, source=source).open(), connect)
        except OSError:
            return False
        connection.close()
        return True

    async def _gets_in_with_program(self, address: str, source: str, connect: Connect) -> bool:
        command = ["openssl", "s_client", "-quiet", "-nocommands", "-connect", address, "-bind", f"{source}:0", "-cipher", CIPHERS]
        command += ["-tls1_3" if self._version == ssl.TLSVersion.TLSv1_3 else "-tls1_2"]
        command += ["-cert", str(self.files.certificates), "-key", str(self.files.key)]
        command += ["-cert_chain", str(self.files.others)] if self.files.others else []
        pipe = subprocess.PIPE
        child = await asyncio.create_subprocess_exec(*bound_to_parent(*command), stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL)
        assert child.stdin and child.stdout
        child.stdin.write(mqtt.connect(connect))
        connack = mqtt.connack(Version.V3_1_1)
        is_accepted = await child.stdout.read(len(connack)) == connack
        await child.communicate(mqtt.DISCONNECT)
        return is_accepted
