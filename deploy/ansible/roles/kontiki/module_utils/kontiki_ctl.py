"""Runs etcdctl with the endpoint and the credentials of the task's environment."""

import json
import time


class CtlError(Exception):
    """etcdctl failed. The request may have taken effect nevertheless."""


def etcdctl(module, *args, endpoint=None):
    """Returns the response of a command, parsed from JSON."""
    program = module.get_bin_path("etcdctl")
    if not program:
        raise CtlError("etcdctl is not installed")
    environment = {"ETCDCTL_WRITE_OUT": "json", **({"ETCDCTL_ENDPOINTS": endpoint} if endpoint else {})}
    status, out, err = module.run_command([program, *args], environ_update=environment, expand_user_and_vars=False)
    if status != 0:
        raise CtlError((err.strip().splitlines() or [f"etcdctl exited with status {status}"])[-1])
    try:
        return json.loads(out)
    except ValueError:
        raise CtlError(f"etcdctl {' '.join(args)} printed no JSON: {out[:200]!r}") from None


def status(module):
    """Returns the local member's identity. This needs no quorum."""
    response = etcdctl(module, "endpoint", "status")[0]["Status"]
    return {
        "id": f"{response['header']['member_id']:x}",
        "cluster": f"{response['header']['cluster_id']:x}",
        "leader": f"{response['leader']:x}" if response.get("leader") else "",
        "learner": response.get("isLearner", False),
        "index": response.get("raftIndex", 0),
    }


def members(module):
    """Returns the current members. The read is linearizable, so it fails without a quorum."""
    return [
        {
            "id": f"{member['ID']:x}",
            "name": member.get("name", ""),
            "peer_urls": member.get("peerURLs", []),
            "client_urls": member.get("clientURLs", []),
            "learner": member.get("isLearner", False),
        }
        for member in etcdctl(module, "member", "list")["members"]
    ]


def retry(seconds, attempt):
    """Calls `attempt` until it raises no CtlError, or the time is over."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return attempt()
        except CtlError:
            if time.monotonic() >= deadline:
                raise
        time.sleep(0.5)
