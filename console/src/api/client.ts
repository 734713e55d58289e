// Calls the member's API as the user who signed in. Paths and JSON are those of the gateway under /v3/.
import { expired, token } from "./credentials";
import { ApiError, isKind, NO_USER, OLD_AUTH_REVISION, refusal, timedOut, unreachable } from "./errors";

export interface CallOptions {
  signal?: AbortSignal;
  timeoutMillis?: number;
  /** Sends no token. */
  anonymous?: boolean;
}

/** Longer than a member waits for a quorum, so that its own reason arrives. */
const TIMEOUT_MILLIS = 15_000;

function post(
  path: string,
  request: object,
  sent: string | undefined,
  signal: AbortSignal,
): Promise<Response> {
  // Another site can't send this header without a permission that the member never gives.
  const headers = new Headers({ "Content-Type": "application/json", "Kontiki-Console": "1" });
  // `Authorization` is left to a reverse proxy's own sign-in.
  if (sent !== undefined) headers.set("Grpc-Metadata-Token", sent);
  // A list stands for the messages of a stream.
  const messages = [request]
    .flat()
    .map((message) =>
      JSON.stringify(message, (_, value: unknown) => (typeof value === "bigint" ? String(value) : value)),
    );
  // Without the user and password that the page's address may have, which `fetch` refuses.
  const url = new URL(`api/${path}`, location.origin + location.pathname);
  // Under the page's policy, some browsers would send the origin as "null".
  return fetch(url, {
    method: "POST",
    headers,
    body: messages.join("\n"),
    signal,
    referrerPolicy: "same-origin",
  });
}

interface Status {
  code?: number;
  grpc_code?: number;
  message?: string;
}

async function failure(response: Response): Promise<ApiError> {
  const text = await response.text();
  if (response.headers.get("Content-Type") === "application/json") {
    const body = JSON.parse(text) as Status & { error?: string | Status };
    const status = typeof body.error === "object" ? body.error : body;
    return refusal(status.code ?? status.grpc_code ?? 2, status.message ?? text);
  }
  // These come from a proxy in front of the member.
  if ([502, 503, 504].includes(response.status)) return unreachable();
  if (response.status === 401)
    return refusal(2, "the reverse proxy wants a sign-in of its own: reload the page");
  if (response.status === 413)
    return refusal(
      2,
      "the request is too large for the reverse proxy: raise its limit, in nginx client_max_body_size",
    );
  return refusal(2, `the member responded with status ${response.status}: ${text.slice(0, 400)}`);
}

/** Asks for a new sign-in if the member refused the present token. */
function noteExpiry(error: ApiError, sent: string | undefined): ApiError {
  if (
    error.kind === "unauthenticated" &&
    error.reason !== NO_USER &&
    sent !== undefined &&
    sent === token()
  ) {
    expired.set(error.message);
  }
  return error;
}

/** Throws an `ApiError`, or the signal's reason. */
export async function call<T>(path: string, request: object = {}, options: CallOptions = {}): Promise<T> {
  const { signal, timeoutMillis = TIMEOUT_MILLIS, anonymous = false } = options;
  const sent = anonymous ? undefined : token();
  const timeout = AbortSignal.timeout(timeoutMillis);
  const either = signal ? AbortSignal.any([signal, timeout]) : timeout;
  const attempt = async () => {
    const response = await post(path, request, sent, either);
    if (!response.ok) throw await failure(response);
    return (await response.json()) as T;
  };
  try {
    return await attempt().catch((error: unknown) => {
      // Permissions changed while the request ran, and it had no effect. Only a JWT stays too old.
      if (isKind(error, "unauthenticated") && error.reason === OLD_AUTH_REVISION) return attempt();
      throw error;
    });
  } catch (error) {
    signal?.throwIfAborted();
    if (error instanceof ApiError) throw noteExpiry(error, sent);
    throw timeout.aborted ? timedOut(timeoutMillis) : unreachable();
  }
}

async function* lines(body: NonNullable<Response["body"]>): AsyncGenerator<string> {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let begun = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const [first = "", ...others] = chunk.value.split("\n");
    const parts = [begun + first, ...others];
    begun = parts.pop() ?? "";
    yield* parts;
  }
}

/**
 * The responses of a streaming method, such as "watch". Ends when the member ends the stream, and throws as `call`
 * does. A watch that is cancelled with a reason throws, too.
 */
export async function* stream<T>(path: string, request: object, signal: AbortSignal): AsyncGenerator<T> {
  const sent = token();
  const left = new AbortController();
  try {
    const response = await post(path, request, sent, AbortSignal.any([signal, left.signal]));
    if (!response.ok || !response.body) throw await failure(response);
    for await (const line of lines(response.body)) {
      const { result, error } = JSON.parse(line) as {
        result: T & { cancel_reason?: string };
        error?: Status;
      };
      if (error) throw refusal(error.grpc_code ?? 2, error.message ?? line);
      if (result.cancel_reason) throw refusal(2, result.cancel_reason);
      yield result as T;
    }
  } catch (error) {
    signal.throwIfAborted();
    throw error instanceof ApiError ? noteExpiry(error, sent) : unreachable();
  } finally {
    left.abort();
  }
}
