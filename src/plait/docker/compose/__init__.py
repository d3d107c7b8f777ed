"""Compose projects, and their move between hosts. docs/design/applications.md has the reasons.

    reading --facts--> planner, agentless or undoing --steps--> executor

moving     joins these three stages for `plait docker move`
reading    asks Compose, Docker, the agent and the store
contents   measures a volume or a folder
facts      their answers
request    the user's arguments
decision   the services of this host, with all refusals and warnings; it uses those up to grants
placing    the application that a move stores
declarations  the label plait.no-data, and the facts about volumes in that application
mount_list  the mounts that are data, for `plait docker mounts`
handover   the data guard: the data that it takes over from another machine
switches   the same on one host, if the files give a path another source
sharing    the same for services that share a volume
findings   the one refusal of these three
departure  the data that it leaves behind
orphans    the containers of services that the files lack
restrictions  the check that no service loses its restrictions, as by a rename
obstacles  the checks of files, labels and containers
grants     the needs of a service on a confined host
planner    the steps of a move
agentless  the steps of a move on a host without an agent
undoing    the steps of a move back
steps      the kinds of steps
executor   takes the steps

client     Compose's command, and the project as it prints it
known_keys  the keys of Compose's model, and the search for unknown ones
schedules  the jobs that Compose has registered with Docker
folder     the files that a move writes
override   the contents of override files
sources    the files and variables that Compose takes for a project
env_file   the entries of an env file, and Plait's lines in it
"""
