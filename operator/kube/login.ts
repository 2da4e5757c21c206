import { type ChildProcess, type SpawnOptions, spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, readFileSync } from 'node:fs';
import type { RequestOptions } from 'node:https';
import { setImmediate } from 'node:timers/promises';
import type { ConnectionOptions } from 'node:tls';
import { type Cluster, KubeConfig, type User } from '@kubernetes/client-node';
import { type Clock, unlessAborted } from './clock.ts';
import { ApiError } from './errors.ts';
import { tokenFileOf } from './kubeconfig.ts';

export type TlsOptions = Pick<ConnectionOptions, 'ca' | 'cert' | 'key' | 'rejectUnauthorized' | 'servername'>;

export interface Credentials {
  tls: TlsOptions;
  headers: Record<string, string>;
}

/** The `exec` field of a kubeconfig's user. */
interface Plugin {
  command: string;
  installHint?: string;
}

/** A run of a credential plugin. `timedOut` is true if the run was killed because it took too long. */
interface PluginRun {
  child: ChildProcess;
  timedOut: boolean;
}

/** The private parts of the library's authenticator for plugins. */
interface PluginAuthenticator {
  execFn: (command: string, args: string[] | null | undefined, options: SpawnOptions) => ChildProcess;
  /** The plugin's last output, by the name of the user. */
  tokenCache: Record<string, { status: { expirationTimestamp?: string } } | null>;
}

/** Credentials are read again after this time, because kubelets and other tools rotate tokens and certificates. */
const credentialsTtlMs = 30_000;
const pluginTimeoutMs = 30_000;
/** A plugin or an auth-provider that has failed is not asked again for this time. Each run could open a browser. */
const retryDelayMs = 30_000;

/**
 * The credentials of a kubeconfig's current user, or of a pod's service account. Hayate never logs in interactively.
 * A credential plugin therefore succeeds only if it needs no input, for example because kubectl has logged in before.
 * At most one run of the plugin is active at a time.
 */
export class Login {
  readonly cluster: Cluster;
  /** Called with the first of a series of failures, and with undefined once the login works again. */
  onChange: ((failure: ApiError | undefined) => void) | undefined;
  /** The name of the user's `auth-provider`, such as `oidc`. */
  readonly provider: string | undefined;
  readonly #user: User;
  readonly #plugin: Plugin | undefined;
  readonly #tokenFile: string | undefined;
  readonly #clock: Clock;
  /** The library's KubeConfig caches the plugin's output until that output expires. */
  #cache: { config: KubeConfig; createdMs: number } | undefined;
  #latest: { credentials: Promise<Credentials>; reusableUntilMs: number } | undefined;
  #state: 'reading' | 'valid' | 'failed' = 'valid';
  #run: PluginRun | undefined;

  /** @param kubeconfig kubeconfig contents. If undefined, the pod's service account is used. */
  constructor(kubeconfig: string | undefined, clock: Clock) {
    const config = new KubeConfig();
    if (kubeconfig === undefined) config.loadFromCluster();
    else config.loadFromString(kubeconfig);
    const cluster = config.getCurrentCluster();
    if (!cluster) throw new Error('the kubeconfig has no current cluster; set current-context to one of its contexts');
    this.cluster = {
      ...cluster,
      server: cluster.server.replace(/(?<!\/)\/+$/, ''),
      proxyUrl: cluster.proxyUrl || undefined,
      // @kubernetes/client-node accepts plain HTTP only with skipTLSVerify.
      skipTLSVerify: cluster.skipTLSVerify || cluster.server.startsWith('http:'),
    } as Cluster;
    const user = config.getCurrentUser() ?? { name: 'nobody' };
    if (kubeconfig !== undefined) {
      this.provider = (user.authProvider as { name?: string } | null | undefined)?.name;
      this.#tokenFile = tokenFileOf(kubeconfig, user.name);
    }
    // Like kubectl, do not run the plugin of a user who has other credentials.
    const hasOthers = [user.token, this.#tokenFile, user.certFile, user.certData, user.username].some(Boolean);
    this.#plugin = hasOthers ? undefined : ((user.exec ?? undefined) as Plugin | undefined);
    this.#user = { ...user, exec: this.#plugin };
    this.#clock = clock;
  }

  /** @throws ApiError with the reason `LoginFailed`, or the reason of `signal` if it aborts the wait */
  credentials(signal?: AbortSignal): Promise<Credentials> {
    if (this.#latest === undefined || this.#clock.monotonicMs() >= this.#latest.reusableUntilMs)
      this.#latest = { reusableUntilMs: Infinity, credentials: this.#refresh() };
    return unlessAborted(this.#latest.credentials, signal);
  }

  /**
   * Discards the plugin's output if that output is 30 s old. The library alone would keep an output forever if the
   * plugin has not said when it expires.
   */
  discardOldOutput(): void {
    const ageMs = this.#clock.monotonicMs() - (this.#cache?.createdMs ?? 0);
    if (this.#plugin !== undefined && ageMs >= credentialsTtlMs) this.#cache = undefined;
  }

  /** Call this after HTTP 401, so that the next request has fresh credentials. */
  invalidate(): void {
    if (this.#plugin !== undefined) this.discardOldOutput();
    else if (this.#state === 'valid') this.#latest = undefined;
  }

  /** Kills the plugin if it is running. */
  close(): void {
    this.onChange = undefined;
    if (this.#run !== undefined) kill(this.#run.child);
  }

  async #refresh(): Promise<Credentials> {
    const hadFailed = this.#state === 'failed';
    this.#state = 'reading';
    const settle = (state: 'valid' | 'failed', reuseMs: number) => {
      this.#state = state;
      this.#run = undefined;
      this.#latest!.reusableUntilMs = this.#clock.monotonicMs() + reuseMs;
    };
    try {
      const credentials = await this.#read();
      settle('valid', this.#reuseMs());
      if (hadFailed) this.onChange?.(undefined);
      return credentials;
    } catch (cause) {
      const failure = new ApiError(0, 'LoginFailed', this.#describe(cause as Error), { cause });
      const readsOnlyFiles = this.#plugin === undefined && this.provider === undefined;
      settle('failed', readsOnlyFiles ? 0 : retryDelayMs);
      this.#cache = undefined;
      if (!hadFailed) this.onChange?.(failure);
      throw failure;
    }
  }

  /** How long the credentials that have just been read may be used without reading them again. */
  #reuseMs(): number {
    if (this.#plugin === undefined) return this.#tokenFile === undefined ? credentialsTtlMs : 0;
    // The library runs the plugin again once its output has expired. If even a fresh output has expired, for example
    // because this machine's clock is wrong, the library would run the plugin for every request.
    const output = this.#cache && pluginAuthenticatorOf(this.#cache.config).tokenCache[this.#user.name];
    // The library compares with the system's clock, so this comparison must too.
    const hasExpired = Date.parse(output?.status.expirationTimestamp ?? '') <= Date.now();
    const isFresh = this.#run !== undefined;
    return isFresh && hasExpired ? credentialsTtlMs : 0;
  }

  async #read(): Promise<Credentials> {
    this.#cache ??= { config: this.#newConfig(), createdMs: this.#clock.monotonicMs() };
    const read: RequestOptions = {};
    await this.#cache.config.applyToHTTPSOptions(read);
    const headers = { ...(read.headers as Record<string, string> | undefined) };
    if (typeof read.auth === 'string') headers['Authorization'] = `Basic ${Buffer.from(read.auth).toString('base64')}`;
    if (this.#tokenFile !== undefined)
      headers['Authorization'] = `Bearer ${readToken(this.#tokenFile, this.#user.token)}`;
    // The library reports no error for an unknown provider, or for an expired token that it cannot refresh.
    const isAnonymous = headers['Authorization'] === undefined && read.cert === undefined;
    if (isAnonymous && (this.#plugin ?? this.provider) !== undefined)
      throw new Error('the token is missing or has expired');
    const { ca, cert, key, rejectUnauthorized, servername } = read;
    const tls = Object.entries({ ca, cert, key, rejectUnauthorized, servername });
    return { tls: Object.fromEntries(tls.filter(([, value]) => value !== undefined)), headers };
  }

  #newConfig(): KubeConfig {
    const config = new KubeConfig();
    // Omit the proxy, for which the library would create an agent that Hayate does not use.
    const { proxyUrl: _proxyUrl, ...cluster } = this.cluster;
    config.loadFromClusterAndUser(cluster, this.#user);
    // The library runs the plugin, but has no public way to stop it. So replace the function that starts the plugin.
    pluginAuthenticatorOf(config).execFn = this.#spawnPlugin.bind(this);
    return config;
  }

  /** Starts the plugin without a terminal and without stdin, so that a plugin that asks for a password fails. */
  #spawnPlugin(command: string, args: string[] | null | undefined, options: SpawnOptions): ChildProcess {
    const child = spawn(command, args ?? [], { ...options, detached: true, stdio: ['ignore', 'pipe', 'pipe'] });
    const run = { child, timedOut: false };
    const cancelTimeout = this.#clock.after(pluginTimeoutMs, () => {
      run.timedOut = true;
      kill(child);
    });
    this.#run = run;
    void closeOnExit(child);
    return child.on('close', cancelTimeout);
  }

  #describe(error: NodeJS.ErrnoException): string {
    if (this.#run !== undefined) {
      const problem = pluginProblem(this.#run, error, this.#plugin?.installHint);
      return `the credential plugin ${this.#run.child.spawnfile} ${problem}`;
    }
    if (this.provider !== undefined) return `the auth-provider ${this.provider} gave no valid token: ${error.message}`;
    return `a certificate or a token cannot be read: ${error.message}`;
  }
}

function pluginAuthenticatorOf(config: KubeConfig): PluginAuthenticator {
  return (config['authenticators'] as object[]).find((each) => 'execFn' in each) as PluginAuthenticator;
}

/** As in kubectl, a user's `token` is used only if the user's `tokenFile` is missing or empty. */
function readToken(file: string, otherToken: string | undefined): string {
  if (otherToken && !existsSync(file)) return otherToken;
  const token = readFileSync(file, 'utf8').trim() || otherToken;
  if (!token) throw new Error(`${file} is empty`);
  return token;
}

/** @param error the library's error. If the plugin has exited with an error, the message is the plugin's stderr. */
function pluginProblem({ child, timedOut }: PluginRun, error: NodeJS.ErrnoException, installHint = ''): string {
  const withDetail = (problem: string, detail: string) => [problem, detail.trim()].filter(Boolean).join(': ');
  if (error.code === 'ENOENT' && child.pid === undefined) return withDetail('is not installed', installHint);
  if (timedOut) return withDetail(`did not finish within ${pluginTimeoutMs / 1000} s`, error.message);
  // Do not quote the error of the JSON parser, because that error quotes the plugin's output, which may be a token.
  if (child.exitCode === 0 && error.code === undefined) return 'printed no ExecCredential with a token or certificate';
  return withDetail('failed', error.message.trim() || `it exited with ${child.exitCode ?? child.signalCode}`);
}

/**
 * Emits `close`, for which the library waits, once the plugin has exited and its stdout has ended. Node would also wait
 * for the end of stderr, which a tunnel or an agent that the plugin has started may keep open.
 */
async function closeOnExit(child: ChildProcess): Promise<void> {
  try {
    await Promise.all([once(child, 'exit'), once(child.stdout!, 'close')]);
  } catch {
    return; // The plugin could not be started, and Node emits `close` itself.
  }
  // Let the library receive the error output that is already in the pipe.
  await setImmediate();
  child.emit('close', child.exitCode);
  child.removeAllListeners('close');
}

/** Kills the plugin's whole process group, because a plugin is often a script that starts another program. */
function kill({ pid, stdout }: ChildProcess): void {
  try {
    if (pid !== undefined) process.kill(-pid, 'SIGKILL');
  } catch {
    // All processes of the group have already exited.
  }
  // A process outside the group could keep the pipe open, and the run would then never end.
  stdout?.destroy();
}
