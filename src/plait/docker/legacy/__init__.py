"""The parts that only projects of earlier versions need.

take_over   the application of a project that an earlier release has moved
successors  the adopted networks of a project that an earlier release has split
"""
