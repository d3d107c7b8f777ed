"""The mesh's devices, routes and rules in the kernel. `plait doctor` and `plait cluster` use them, too."""
