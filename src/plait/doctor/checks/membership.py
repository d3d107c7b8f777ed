"""This host's membership in a cluster of `plait cluster`: unfinished commands, and a manager's address."""

from plait.cluster import local_faults, managing
from plait.cluster.files import Files
from plait.doctor.checks.certificates import member_files
from plait.doctor.facts import Facts
from plait.doctor.finding import Results, error


async def membership(facts: Facts) -> Results:
    """No `init`, `join` or `promote` is half done, and a manager has the address of its etcd."""
    files = member_files(facts.config) or Files()
    yield "manager" if files.is_manager else "member" if files.is_member else "no 'plait cluster' here"
    for problem, remedy in local_faults.faults(files.folder):
        yield error(problem, remedy)
    is_administrator = member_files(facts.config) and files.administrator.certificate.exists()
    if is_administrator and not isinstance(facts.cluster, Exception):
        for host in await managing.unfinished_promotions(files):
            yield error(
                f"the promotion of {host} has not finished, and blocks others",
                f"repeat it there, or run 'plait cluster demote {host}'",
            )
