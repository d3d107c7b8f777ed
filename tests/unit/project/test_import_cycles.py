"""No module imports itself through others, not even inside a function. Annotations don't count."""

from graphlib import TopologicalSorter

import grimp
import pytest


@pytest.mark.ci
def test_the_imports_have_no_cycle() -> None:
    graph = grimp.build_graph("plait", exclude_type_checking_imports=True, cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    # The sorter raises CycleError, which names the modules of the cycle.
    assert len(list(TopologicalSorter(imports).static_order())) == len(imports) > 500
