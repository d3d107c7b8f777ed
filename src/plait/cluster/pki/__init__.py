"""The CA and the certificates: signing, renewal and rotation."""
