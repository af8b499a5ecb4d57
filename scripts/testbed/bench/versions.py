"""Asks the other proxies for their versions and TLS libraries. A ratio means little without both."""

import re
import subprocess

from ..process import SetupError
from .contenders import KINDS

# The name of each proxy, and the option with which it describes its build.
PROGRAMS = {"haproxy": ("HAProxy", "-vv"), "haproxy-b": ("HAProxy", "-vv"), "nginx": ("NGINX", "-V"), "envoy": ("Envoy", "--version")}
TLS_LIBRARY = re.compile(r"\b(AWS-LC|BoringSSL|LibreSSL|OpenSSL|wolfSSL)\b( (?:FIPS )?\d+\.\d+\.\d+\w*)?")


def describe(contender: str) -> str:
    """Returns a text such as "HAProxy 3.4.0 with AWS-LC 5.5.0"."""
    name, option = PROGRAMS[contender]
    program = KINDS[contender].program() or ""
    output = subprocess.run([program, option], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout
    if text := parse(name, output):
        return text
    raise SetupError(f"{program} is no {name} with TLS: `{option}` does not name its version and TLS library")


def parse(name: str, output: str) -> str | None:
    version = re.search(rf"{name}\s+version:? (?:\w+/)?(\d+\.\d+(?:\.\d+|-dev\d+))", output, re.IGNORECASE)
    # The library that is loaded comes after the one that the program was built with. Other lines name a library without its version.
    libraries = sorted(TLS_LIBRARY.finditer(output), key=lambda found: bool(found[2]))
    return f"{name} {version[1]} with {libraries[-1][0]}" if version and libraries else None
