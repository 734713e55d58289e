// Turns the member's refusals into sentences.

export type ErrorKind =
  /** No connection to the member, or it broke. */
  | "unreachable"
  /** No response in time. A change may still take effect. */
  | "timeout"
  /** The member can't serve this now, as without a leader. */
  | "unavailable"
  /** The token is no longer valid, or there is none. */
  | "unauthenticated"
  | "denied"
  | "refused";

export class ApiError extends Error {
  constructor(
    readonly kind: ErrorKind,
    message: string,
    /** The member's own text without "etcdserver: ", as "mvcc: required revision has been compacted". */
    readonly reason = "",
  ) {
    super(message);
  }

  /** Whether the same request may succeed later. */
  get transient(): boolean {
    return this.kind === "unreachable" || this.kind === "timeout" || this.kind === "unavailable";
  }
}

export const INVALID_TOKEN = "invalid auth token";
export const OLD_AUTH_REVISION = "revision of auth store is old";
export const NO_USER = "user name is empty";

const KNOWN: Record<string, [ErrorKind, string]> = {
  [INVALID_TOKEN]: ["unauthenticated", "Your session has expired."],
  [OLD_AUTH_REVISION]: [
    "unauthenticated",
    "Users or roles have changed since you signed in, which ends a signed token.",
  ],
  [NO_USER]: ["unauthenticated", "Authentication is on. Sign in first."],
  "permission denied": ["denied", "Your roles do not permit this."],
  "no leader": [
    "unavailable",
    "The cluster has no leader. The Cluster page shows which members are missing.",
  ],
  "leader changed": ["unavailable", "The leader changed meanwhile. Try again."],
  "server stopped": ["unavailable", "This member is stopping."],
  "too many requests": ["unavailable", "The member is overloaded. Try again shortly."],
  "rpc not supported for learner": [
    "refused",
    "This member is a learner. Use the console of a voting member.",
  ],
  "request is too large": ["refused", "The request is larger than the member accepts (--max-request-bytes)."],
  "corrupt cluster": ["refused", "A CORRUPT alarm is active. The Cluster page says what to do."],
  "mvcc: database space exceeded": [
    "refused",
    "The store or this prefix has reached its quota, or the alarm NOSPACE is still raised. The Cluster page says what to do.",
  ],
  "mvcc: required revision has been compacted": [
    "refused",
    "That revision has been compacted, so it is gone.",
  ],
  "mvcc: required revision is a future revision": ["refused", "That revision does not exist yet."],
  "requested lease not found": ["refused", "The lease has expired or was revoked."],
  "authentication failed, invalid user ID or password": [
    "refused",
    "The user name or the password is wrong.",
  ],
  "auth: authentication failed, password was given for no password user": [
    "refused",
    "This user has no password, and signs in with a client certificate.",
  ],
  "user name already exists": ["refused", "A user with this name exists already."],
  "user name not found": ["refused", "There is no such user."],
  "role name already exists": ["refused", "A role with this name exists already."],
  "role name not found": ["refused", "There is no such role."],
};

/** gRPC's status codes. */
const KINDS: Record<number, ErrorKind> = {
  4: "timeout",
  7: "denied",
  14: "unavailable",
  16: "unauthenticated",
};

/** The error for a gRPC status. */
export function refusal(code: number, text: string): ApiError {
  const reason = text.trim().replace(/^(rpc error: code = \w+ desc = )?(etcdserver: )?/, "");
  if (reason.startsWith("request timed out") || reason === "context deadline exceeded") {
    const message = "The cluster did not respond in time; it may have lost its quorum.";
    return new ApiError("timeout", message, reason);
  }
  const sentence = reason.charAt(0).toUpperCase() + reason.slice(1) + (reason.endsWith(".") ? "" : ".");
  const [kind, message] = (Object.hasOwn(KNOWN, reason) && KNOWN[reason]) || [
    KINDS[code] ?? "refused",
    sentence,
  ];
  return new ApiError(kind, message, reason);
}

export function timedOut(millis: number): ApiError {
  return new ApiError("timeout", `The member did not respond within ${millis / 1000} s.`);
}

export function unreachable(): ApiError {
  return new ApiError("unreachable", "The member that serves this console can't be reached.");
}

export function asError(thrown: unknown): Error {
  return thrown instanceof Error ? thrown : new Error(String(thrown));
}

export function isKind(error: unknown, kind: ErrorKind): error is ApiError {
  return error instanceof ApiError && error.kind === kind;
}
