"""The command `plait`. Each command is loaded when it is called, so that the first answer comes quickly.

Most commands are operations of `plait.operations`, which the API offers, too. The commands in this package
work with the machine on which they are typed.

The parts that all commands share
    main              all commands by name, and exit codes
    commands          groups of commands, an operation as a command, and the declaration of other commands
    session           options that every command has: store, project, output
    output            results as tables, JSON and YAML
    progress          a line on the terminal while a command takes long
    interrupts        signals, which end a command as Ctrl-C does
    repeated_options  refuses two values for one setting
    suggestions       remedies for a mistyped command or option
    without_store     answers from the agent's view while the store is unreachable

The commands
    project/          commands for a project's objects that need this machine or a terminal
    cluster/          this host's membership, the managers, and moving the store
    daemons/          the agent, the controller and the API server, and their configuration
    engines/          Docker, podman and CNI
    diagnose/         `doctor` and `bundle`
    remote/           commands that run on the API's server
    lab               hosts on this machine
    completion        the shell's completion
"""
