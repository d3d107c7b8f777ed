"""The collection's plugins that import nothing of Ansible, which is not in the tests' environment."""

import importlib
import sys
from pathlib import Path
from types import ModuleType

ROOT = Path(__file__).parents[3]

_package = sys.modules["plait_collection"] = ModuleType("plait_collection")
_package.__path__ = [str(ROOT / "ansible/plugins")]

plans = importlib.import_module("plait_collection.filter.plans")
variables = importlib.import_module("plait_collection.filter.variables")
turns = importlib.import_module("plait_collection.module_utils.turns")
certificates = importlib.import_module("plait_collection.module_utils.certificates")
env_files = importlib.import_module("plait_collection.module_utils.env_files")
options_file = importlib.import_module("plait_collection.module_utils.options_file")
project_folder = importlib.import_module("plait_collection.module_utils.project_folder")
laptop = importlib.import_module("plait_collection.plugin_utils.laptop")
moves = importlib.import_module("plait_collection.plugin_utils.moves")
streams = importlib.import_module("plait_collection.plugin_utils.streams")
data_folders = importlib.import_module("plait_collection.module_utils.data_folders")
