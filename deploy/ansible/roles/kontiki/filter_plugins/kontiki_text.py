"""Puts the inventory's text into URLs, certificates and systemd's environment files."""

import ipaddress
import re

from ansible.errors import AnsibleFilterError


def host(address):
    """Returns a checked address as the host of a URL."""
    try:
        return f"[{address}]" if ipaddress.ip_address(str(address)).version == 6 else address
    except ValueError:
        if not re.fullmatch(r"\w[\w.-]*", str(address), re.ASCII):
            raise AnsibleFilterError(f"{address!r} is neither an IP address nor a host name") from None
        return address


def alternative_name(address):
    try:
        return f"IP:{ipaddress.ip_address(str(address))}"
    except ValueError:
        return f"DNS:{host(address)}"


def assignment(value, name):
    """Returns one variable of an EnvironmentFile."""
    if not re.fullmatch(r"[A-Za-z_]\w*", str(name), re.ASCII):
        raise AnsibleFilterError(f"{name!r} in `settings` is not a valid environment variable name")
    text = str(value).lower() if isinstance(value, bool) else "" if value is None else str(value)
    if re.search(r"[\x00-\x1f]", text):
        raise AnsibleFilterError(f"the value of {name} has a line break or another control character")
    if re.fullmatch(r"[\w@%+=:,./-]*", text, re.ASCII):
        return f"{name}={text}"
    return name + '="' + re.sub(r'([\\"`$])', r"\\\1", text) + '"'


class FilterModule:
    def filters(self):
        return {"kontiki_host": host, "kontiki_alternative_name": alternative_name, "kontiki_assignment": assignment}
