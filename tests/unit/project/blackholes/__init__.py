"""An example of a feature, for `test_new_feature.py`: ports of a network can't send to a blocked address."""
