"""Changes the membership through the local member, or waits until that serves.

A request that failed may have taken effect, so each attempt reads the members first. A change counts as made only when a
linearizable read shows it. A cluster refuses changes for some seconds after a member has started, hence the retries.
"""

from ansible.module_utils import kontiki_ctl as ctl
from ansible.module_utils.basic import AnsibleModule


def change(module, is_done, request):
    changed = False

    def attempt():
        nonlocal changed
        members = ctl.members(module)
        if not is_done(members):
            changed = True
            request(members)
            members = ctl.members(module)
        if not is_done(members):
            raise ctl.CtlError("the member list does not show the change")
        return members

    members = ctl.retry(module.params["timeout"], attempt)
    return {"changed": changed, "members": members}


def added(module):
    name, url = module.params["name"], module.params["peer_url"]
    result = change(
        module,
        lambda members: any(url in member["peer_urls"] for member in members),
        lambda _: ctl.etcdctl(module, "member", "add", name, "--learner", "--peer-urls", url),
    )
    result["id"] = next(member["id"] for member in result["members"] if url in member["peer_urls"])
    # A member that has not started has no name yet.
    result["cluster"] = ",".join(
        f"{name if member['id'] == result['id'] else member['name'] or member['id']}={peer_url}"
        for member in result["members"]
        for peer_url in member["peer_urls"]
    )
    return result


def voter(module):
    def promote(members):
        # A follower can't pass a client certificate's user on to the leader.
        leader = ctl.status(module)["leader"]
        urls = [url for member in members if member["id"] == leader for url in member["client_urls"]]
        try:
            ctl.etcdctl(module, "member", "promote", module.params["id"])
        except ctl.CtlError:
            if not urls:
                raise
            ctl.etcdctl(module, "member", "promote", module.params["id"], endpoint=",".join(urls))

    return change(
        module,
        lambda members: any(member["id"] == module.params["id"] and not member["learner"] for member in members),
        promote,
    )


def removed(module):
    return change(
        module,
        lambda members: all(member["id"] != module.params["id"] for member in members),
        lambda _: ctl.etcdctl(module, "member", "remove", module.params["id"]),
    )


def serving(module):
    def attempt():
        status = ctl.status(module)
        # A learner serves no linearizable read.
        if not (status["learner"] and status["leader"]):
            ctl.members(module)

    ctl.retry(module.params["timeout"], attempt)
    return {"changed": False}


def main():
    states = {state.__name__: state for state in (added, voter, removed, serving)}
    arguments = {
        "state": {"required": True, "choices": list(states)},
        "id": {},
        "name": {},
        "peer_url": {},
        "timeout": {"type": "int", "default": 30},
    }
    required = [("state", "added", ("name", "peer_url")), ("state", "voter", ("id",)), ("state", "removed", ("id",))]
    module = AnsibleModule(arguments, required_if=required)
    try:
        module.exit_json(**states[module.params["state"]](module))
    except ctl.CtlError as error:
        module.fail_json(msg=f"gave up after {module.params['timeout']} seconds: {error}")


if __name__ == "__main__":
    main()
