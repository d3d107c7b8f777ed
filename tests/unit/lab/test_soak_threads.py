import threading

import pytest
from tests.soak.threads import exit_code_of


@pytest.mark.parametrize(("text", "returned", "code"), [("1", 0, 0), ("1", 1, 1), ("no number", 0, 1)])
def test_a_soak_fails_if_one_of_its_threads_dies(text, returned, code):
    def main():
        thread = threading.Thread(target=int, args=(text,))
        thread.start()
        thread.join()
        return returned

    assert exit_code_of(main) == code
