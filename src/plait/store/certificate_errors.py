"""The reasons for which a store that runs, or its client, refuses a certificate, and their remedies.

They are found in a problem's text, because an agent passes only that to commands.
"""

EXPIRED = "its certificate or the CA has expired"
NOT_YET_VALID = "its certificate or the CA is not valid yet"
UNKNOWN_CA = "its certificate is not signed by the given CA"
OTHER_NAME = "its certificate is for another name"
REFUSES_OURS = "it refuses our certificate, or wants one"

_DOCTOR = "'plait doctor certificates' on both hosts names the file and its remedy"
_CLOCKS = f"check both clocks ('plait doctor clocks'); if they are right, {_DOCTOR}"
_REMEDIES = {
    EXPIRED: _CLOCKS,
    NOT_YET_VALID: _CLOCKS,
    # OpenSSL's words, which the other drivers quote.
    "certificate has expired": _CLOCKS,
    "certificate is not yet valid": _CLOCKS,
    UNKNOWN_CA: "name its CA in the store URL; a member of a cluster has to join again",
    OTHER_NAME: "use a name or an address that its certificate has",
    REFUSES_OURS: f"check both clocks, and cert and key in the store URL; {_DOCTOR}",
}


def certificate_remedy(problem: str) -> str:
    """Return the remedy for a problem that quotes one of the reasons; "" for any other."""
    return next((remedy for reason, remedy in _REMEDIES.items() if reason in problem), "")
