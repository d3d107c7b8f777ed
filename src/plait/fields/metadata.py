"""The metadata of a port's guest, as a field of the port in manifests."""

import re
from base64 import b64decode, b64encode
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Self

from plait.fields.table import option
from plait.model.checks import Invalid
from plait.model.metadata import Metadata, MetadataSettings, ssh_key

_KEY_DATA = re.compile(r"(?:ssh|ecdsa|sk)-\S+\s+AAAA")


def _base64(text: str) -> str:
    try:
        return b64encode(b64decode("".join(text.split()), validate=True)).decode()
    except ValueError:
        raise Invalid("the text is not Base64: encode the data by base64(1)") from None


def _ssh_key(text: str) -> str:
    if len(_KEY_DATA.findall(text)) > 1:
        raise Invalid("these are several keys: begin each with '- ', on a line of its own")
    return ssh_key(text.rstrip("\n"))


@dataclass(frozen=True, kw_only=True)
class Guest:
    """The metadata that a guest reads when it boots."""

    user_data: str = option("", "User data, such as a #cloud-config: the text itself.")
    user_data_base64: str = option("", "Binary user data, in Base64.", _base64)
    ssh_keys: tuple[str, ...] = option((), "Public keys, as in authorized_keys.", _ssh_key)
    instance: str | None = option(None, "Id of the guest [the port's].")
    tenant: str | None = option(None, "Id of its owner [the project].")

    @classmethod
    def of(cls, metadata: Metadata) -> Self:
        guest = cls(ssh_keys=metadata.ssh_keys, instance=metadata.instance, tenant=metadata.tenant)
        with suppress(UnicodeDecodeError):
            text = metadata.user_data.decode()
            if text.replace("\n", "").replace("\t", "").isprintable():
                return replace(guest, user_data=text)
        return replace(guest, user_data_base64=b64encode(metadata.user_data).decode())

    def settings(self) -> MetadataSettings:
        if self.user_data and self.user_data_base64:
            raise Invalid("metadata has both user-data and user-data-base64: leave one out")
        data = self.user_data.encode() or b64decode(self.user_data_base64)
        return {
            "user_data": data,
            "ssh_keys": self.ssh_keys,
            "instance": self.instance,
            "tenant": self.tenant,
        }
