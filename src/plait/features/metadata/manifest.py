"""The metadata of a port's guest, as a field of the port in manifests."""

import re
from base64 import b64decode, b64encode
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Self

from plait.features.metadata.model import Metadata, MetadataSettings, ssh_key
from plait.fields.table import option
from plait.intent import Intent
from plait.manifest.kinds.objects import AnnexFields
from plait.model.checks import Invalid

_KEY_DATA = re.compile(r"(?:ssh|ecdsa|sk)-\S+\s+AAAA")
_PATH = re.compile(r"(\.{0,2}/|~/|@|file:)\S+|[\w./-]+\.(ya?ml|sh|cfg|txt|json|ign|ps1)")


def _base64(text: str) -> str:
    try:
        return b64encode(b64decode("".join(text.split()), validate=True)).decode()
    except ValueError:
        raise Invalid("the text is not Base64", "encode the data by base64(1)") from None


def _ssh_key(text: str) -> str:
    if len(_KEY_DATA.findall(text)) > 1:
        raise Invalid("these are several keys", "begin each with '- ', on a line of its own")
    return ssh_key(text.rstrip("\n"))


@dataclass(frozen=True, kw_only=True)
class MetadataFields(AnnexFields):
    """The metadata that a guest reads when it boots."""

    annex, help = Metadata, "Metadata that the guest reads when it boots."

    user_data: str = option("", "User data, such as a #cloud-config: the text itself.")
    user_data_base64: str = option("", "Binary user data, in Base64.", _base64)
    ssh_keys: tuple[str, ...] = option((), "Public keys, as in authorized_keys.", _ssh_key)
    instance: str | None = option(None, "Id of the guest [the port's].")
    tenant: str | None = option(None, "Id of its owner [the project].")

    @classmethod
    def of(cls, record: Metadata) -> Self:
        guest = cls(ssh_keys=record.ssh_keys, instance=record.instance, tenant=record.tenant)
        with suppress(UnicodeDecodeError):
            text = record.user_data.decode()
            if text.replace("\n", "").replace("\t", "").isprintable():
                return replace(guest, user_data=text)
        return replace(guest, user_data_base64=b64encode(record.user_data).decode())

    def record(self) -> Metadata:
        return Metadata(**self._settings())

    @classmethod
    async def store(cls, intent: Intent, port: str, value: Self | None) -> None:
        if value is None:
            await intent.metadata.unset(port)
        else:
            await intent.metadata.set(port, **value._settings())

    def warning(self) -> str | None:
        text = self.user_data.strip()
        remedy = "write the file's content below 'user-data: |'"
        return (
            f"the guest gets the text {text[:80]!r}, and not that file: {remedy}"
            if _PATH.fullmatch(text)
            else None
        )

    def _settings(self) -> MetadataSettings:
        if self.user_data and self.user_data_base64:
            raise Invalid("metadata has both user-data and user-data-base64", "leave one out")
        data = self.user_data.encode() or b64decode(self.user_data_base64)
        return {
            "user_data": data,
            "ssh_keys": self.ssh_keys,
            "instance": self.instance,
            "tenant": self.tenant,
        }


PORT_FIELD = MetadataFields
