"""Certificates and keys as users save them, and while a renewal replaces them."""

import os
import ssl
from pathlib import Path

import pytest
from tests.unit.features.https.test_own_certificates import CA, CA_KEY, KEY, LEAF, pem

from plait.runtime.input_file import load_authorities, load_key_pair, read_pem


def saved(folder: Path, certificate: bytes, key: bytes, encoding: str = "utf-8") -> tuple[Path, Path]:
    paths = folder / "host.crt", folder / "host.key"
    for path, content in zip(paths, (certificate, key), strict=True):
        path.write_text(content.decode().rstrip(), encoding=encoding, newline="\r\n")
    return paths


def test_pem_is_read_with_a_mark_and_the_line_ends_of_windows(tmp_path: Path) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    chain, key = saved(tmp_path, LEAF + CA, KEY, "utf-8-sig")
    load_key_pair(context, chain, key)
    load_authorities(context, chain)
    assert context.cert_store_stats()["x509"] == 2
    assert read_pem(key).split() == KEY.split()


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_pem_in_utf_16_is_refused_with_the_file_and_the_cause(tmp_path: Path, encoding: str) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    chain, key = saved(tmp_path, LEAF, KEY, encoding)
    with pytest.raises(OSError, match=r"it is UTF-16: save it as UTF-8.*host\.crt"):
        load_key_pair(context, chain, key)
    with pytest.raises(OSError, match=r"it is UTF-16: save it as UTF-8.*host\.crt"):
        load_authorities(context, chain)


def test_a_pair_is_loaded_again_if_a_renewal_comes_between_the_reads_of_openssl(tmp_path: Path) -> None:
    class Overtaken(ssl.SSLContext):
        loads = 0

        def load_cert_chain(self, certfile, keyfile=None, password=None):
            self.loads += 1
            if self.loads == 1:
                (former := tmp_path / "former.crt").write_bytes(LEAF)
                saved(tmp_path, CA, pem(CA_KEY))
                certfile = former
            super().load_cert_chain(certfile, keyfile, password)

    context = Overtaken(ssl.PROTOCOL_TLS_CLIENT)
    load_key_pair(context, *saved(tmp_path, LEAF, KEY))
    assert context.loads == 2
    with pytest.raises(ssl.SSLError, match="the key is not that of the chain's first certificate"):
        load_key_pair(context, *saved(tmp_path, LEAF, pem(CA_KEY)))


def test_a_key_may_come_from_a_pipe(tmp_path: Path) -> None:
    reader, writer = os.pipe()
    os.write(writer, KEY)
    os.close(writer)
    chain, _ = saved(tmp_path, LEAF, KEY)
    load_key_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), chain, f"/dev/fd/{reader}")
    os.close(reader)
