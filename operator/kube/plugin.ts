/** Runs a kubeconfig's credential plugin. Source: the `ExecCredential` API, client.authentication.k8s.io/v1. */
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { text } from 'node:stream/consumers';
import { setImmediate } from 'node:timers/promises';
import { z } from 'zod';
import type { Clock } from './clock.ts';

/** The `exec` field of a kubeconfig's user. */
export interface Plugin {
  apiVersion?: string;
  command: string;
  args?: string[] | null;
  env?: { name: string; value: string }[] | null;
  installHint?: string;
  provideClusterInfo?: boolean;
}

const optionalText = z.string().nullish();
const status = z
  .object({
    token: optionalText,
    clientCertificateData: optionalText,
    clientKeyData: optionalText,
    expirationTimestamp: optionalText,
  })
  .refine(({ token, clientCertificateData }) => token || clientCertificateData);
export type PluginOutput = z.output<typeof status>;

const timeoutMs = 30_000;

/**
 * Starts the plugin without a terminal and without stdin, so that a plugin that asks for a password fails.
 * @param cluster what the plugin learns about the cluster, if it has `provideClusterInfo`
 * @param signal kills the plugin
 * @throws Error whose message names the plugin, and never quotes its stdout, which may hold a token
 */
export async function runPlugin(
  plugin: Plugin,
  cluster: object,
  clock: Clock,
  signal: AbortSignal,
): Promise<PluginOutput> {
  const { apiVersion, command, provideClusterInfo, installHint = '' } = plugin;
  const failure = (problem: string, detail = '') =>
    new Error([`the credential plugin ${command} ${problem}`, detail.trim()].filter(Boolean).join(': '));
  const info = {
    apiVersion,
    kind: 'ExecCredential',
    spec: { interactive: false, ...(provideClusterInfo && { cluster }) },
  };
  const given = Object.fromEntries((plugin.env ?? []).map(({ name, value }) => [name, value]));
  const env = { ...process.env, ...given, KUBERNETES_EXEC_INFO: JSON.stringify(info) };
  const child = spawn(command, plugin.args ?? [], { env, detached: true, stdio: ['ignore', 'pipe', 'pipe'] });

  let stderr = '';
  child.stderr.setEncoding('utf8').on('data', (chunk: string) => (stderr += chunk));
  const stop = () => kill(child);
  let hasTimedOut = false as boolean;
  const cancelTimeout = clock.after(timeoutMs, () => {
    hasTimedOut = true;
    stop();
  });
  signal.addEventListener('abort', stop);
  // Do not wait for the end of stderr, which a tunnel or an agent that the plugin has started may keep open.
  const [stdout, exit] = await Promise.allSettled([text(child.stdout), once(child, 'exit')]);
  cancelTimeout();
  signal.removeEventListener('abort', stop);
  // Receive the error output that is already in the pipe.
  await setImmediate();

  if (exit.status === 'rejected') {
    const { code, message } = exit.reason as NodeJS.ErrnoException;
    throw code === 'ENOENT' ? failure('is not installed', installHint) : failure('failed', message);
  }
  if (hasTimedOut) throw failure(`did not finish within ${timeoutMs / 1000} s`, stderr);
  if (child.exitCode !== 0)
    throw failure('failed', stderr.trim() || `it exited with ${child.exitCode ?? child.signalCode}`);
  try {
    return status.parse((JSON.parse(stdout.status === 'fulfilled' ? stdout.value : '') as { status: unknown }).status);
  } catch {
    throw failure('printed no ExecCredential with a token or certificate');
  }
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
