import type { Member } from "../api/types";
import { Name, Notice } from "../ui";
import { consoleUrl } from "./connection";

/** Says that the serving member does not respond, and leads to the same page on the others. */
export function MemberGone({ members, memberId }: { members: Member[]; memberId: string }) {
  const name = members.find((member) => member.ID === memberId)?.name;
  const others = members.filter((member) => member.ID !== memberId && consoleUrl(member));
  return (
    <Notice
      tone="danger"
      title={<>The member {name && <Name value={name} />} that serves this console does not respond.</>}
    >
      What you see may be out of date. The console keeps trying.
      {others.length > 0 && " Or open it on another member:"}
      {others.map((member, index) => (
        <span key={member.ID}>
          {index > 0 ? ", " : " "}
          <a href={`${consoleUrl(member)}${location.hash}`} rel="noreferrer">
            <Name value={member.name} />
          </a>
        </span>
      ))}
    </Notice>
  );
}
