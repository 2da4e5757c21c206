type Env = Readonly<Record<string, string | undefined>>;

const mask = '***';
/** Matches names of secret environment variables, such as HF_TOKEN or PGPASSWORD, but not TOKEN_FILE. */
const secretName =
  /(TOKEN|SECRET|PASS(WORD|WD|PHRASE)|_PWD|(^|_)(PASS|PAT|(API)?KEY(_ID)?|AUTH(ORIZATION)?|CREDENTIALS?|SIGNATURE|COOKIE))_?\d*$/i;
/** This variable is not masked: it names a file, whose path an error message must show. */
const credentialsFile = 'GOOGLE_APPLICATION_CREDENTIALS';
/** A secret below this length is not masked, because masking it would also garble ordinary text. */
const minSecretLength = 8;

/** Matches the `user:password@` of a URL, even if the password has a slash. Does not match `//host:80/@scope`. */
// recheck-ignore: Its analysis does not end. A match starts only after `://`, and is at most 4,354 characters long.
const userinfo = /(?<=:\/\/)(?:[^\s/"]{1,4096}|[^\s/:"[]{0,256}:(?!\d+\/)[^\s"]{1,4096})@/g;
/** Matches a URL's query, without trailing punctuation. The match stops at a quote or backslash to keep JSON valid. */
const query = /(?<=[^\s?"\\])\?[^\s"\\]*[^\s"\\.,:;)'>]/;
const httpUrl = /https?:\/\/[^\s"\\]+/gi;
const authorization = /(?<=\bBearer |authorization\W{1,6}(?:Basic|Token) )[\w.~+/=-]{8,}/gi;
/** Matches a Hugging Face token by its form, since the token may come from a file instead of the environment. */
const hubToken = /\bhf_[A-Za-z0-9]{30,}/g;

/** Masks the userinfo and the query of every URL in `text`. A presigned URL has its signature in the query. */
export function redactUrls(text: string): string {
  return text.replace(userinfo, `${mask}@`).replace(httpUrl, (url) => url.replace(query, `?${mask}`));
}

/**
 * Removes credentials from the output of a process. It masks credentials in URLs and `Authorization` headers, and the
 * values of secret environment variables. All output that can contain an error message goes through this class.
 */
export class Redactor {
  readonly #secrets: readonly string[];

  constructor(env: Env) {
    const secrets = Object.entries(env)
      .flatMap(([name, value = '']) => secretsIn(name, value))
      .filter(({ length }) => length >= minSecretLength)
      .flatMap((secret) => [secret, JSON.stringify(secret).slice(1, -1), encodeURIComponent(secret.toWellFormed())]);
    // Mask the longest secrets first, since one secret may contain another.
    this.#secrets = [...new Set(secrets)].sort((a, b) => b.length - a.length);
  }

  text(text: string): string {
    const masked = this.#secrets.reduce((rest, secret) => rest.replaceAll(secret, mask), text);
    return redactUrls(masked).replace(authorization, mask).replace(hubToken, mask);
  }

  value<T>(value: T): T {
    const json = JSON.stringify(value, (_, each: unknown) => (typeof each === 'string' ? this.text(each) : each));
    return json === undefined ? value : (JSON.parse(json) as T);
  }

  /** Redacts every write to `stream`. For the main thread's stdout or stderr, this includes worker threads' output. */
  guard(stream: Pick<NodeJS.WritableStream, 'write'>): void {
    const write = stream.write.bind(stream) as (...parameters: unknown[]) => boolean;
    stream.write = (chunk: string | Uint8Array, ...rest: unknown[]) => {
      const text = typeof chunk === 'string' ? chunk : Buffer.from(chunk).toString();
      const redacted = this.text(text);
      return write(redacted === text ? chunk : redacted, ...rest);
    };
  }
}

function secretsIn(name: string, value: string): string[] {
  // A Secret's keys become variable names through envFrom, so a name may be apiKey or api-key. Split it into words.
  const words = name.replace(/(?<=[a-z])(?=[A-Z])|[.-]/g, '_');
  // If a secret contains a stray line break, it may be printed in pieces. So mask each piece as well as the whole.
  if (secretName.test(words) && name !== credentialsFile) return [value.trim(), ...value.split(/\s+/)];
  // Variables such as HTTPS_PROXY may hold a URL without a scheme.
  const url = URL.parse(/_proxy$/i.test(name) && !value.includes('://') ? `http://${value}` : value);
  if (url === null || url.host === '') return [];
  const [username, password] = [url.username, url.password].map(decoded) as [string, string];
  const basic = password === '' ? '' : Buffer.from(`${username}:${password}`).toString('base64');
  const signatures = [...url.searchParams].filter(([key]) => /sig(nature)?$|token|key|secret|credential/i.test(key));
  return [url.password, password || username, basic, ...signatures.map(([, signature]) => signature)];
}

function decoded(component: string): string {
  try {
    return decodeURIComponent(component);
  } catch {
    return component;
  }
}
