"""The parts that only projects of earlier versions need.

successors  the adopted networks of a project that an earlier release has split
"""
