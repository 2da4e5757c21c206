import { setTimeout as sleep } from 'node:timers/promises';
import { type HostPorts, localPodIp } from '@hayate/crds/host-ports.ts';
import { readOptional } from '@hayate/crds/optional-input.ts';
import { requestTelemetry } from '@hayate/crds/telemetry-request.ts';
import type { Container } from '@hayate/operator/kube/core.ts';
import type { Probe } from './pod.ts';

/** While a pod is not ready, its readiness probe runs at least this often, to speed up startup. */
const unreadyPeriodMs = 500;

/**
 * Runs a container's readinessProbe until `signal` aborts, and calls `onChange` whenever the result changes. If the
 * container has no httpGet probe, it counts as ready at once.
 */
export async function watchReadiness(
  container: Container,
  hostPorts: HostPorts,
  signal: AbortSignal,
  onChange: (ready: boolean) => void,
): Promise<void> {
  const probe = container.readinessProbe;
  if (probe?.httpGet === undefined) {
    onChange(true);
    return;
  }
  const periodMs = (probe.periodSeconds ?? 10) * 1000;
  let ready = false;
  let failures = 0;
  await pause((probe.initialDelaySeconds ?? 0) * 1000, signal);
  while (!signal.aborted) {
    const answered = await answers(container, hostPorts, probe);
    failures = answered ? 0 : failures + 1;
    const next: boolean = answered || (ready && failures < (probe.failureThreshold ?? 3));
    if (next !== ready && !signal.aborted) onChange(next);
    ready = next;
    await pause(ready ? periodMs : Math.min(periodMs, unreadyPeriodMs), signal);
  }
}

/**
 * Runs a container's startupProbe until it succeeds, and then runs the livenessProbe until `signal` aborts. If a probe
 * fails failureThreshold times in a row, calls `onHung` with the reason and returns.
 */
export async function watchLiveness(
  container: Container,
  hostPorts: HostPorts,
  signal: AbortSignal,
  onHung: (reason: string) => void,
  onStarted: () => void = () => {},
): Promise<void> {
  for (const kind of ['startupProbe', 'livenessProbe'] as const) {
    if (kind === 'livenessProbe') onStarted();
    const probe = container[kind];
    if (probe?.httpGet === undefined) continue;
    const threshold = probe.failureThreshold ?? 3;
    let failures = 0;
    await pause((probe.initialDelaySeconds ?? 0) * 1000, signal);
    while (!signal.aborted && failures < threshold) {
      const answered = await answers(container, hostPorts, probe);
      if (answered && kind === 'startupProbe') break;
      failures = answered ? 0 : failures + 1;
      if (failures < threshold) await pause((probe.periodSeconds ?? 10) * 1000, signal);
    }
    if (signal.aborted) return;
    if (failures >= threshold) return onHung(`it did not answer its ${kind} ${threshold} times in a row`);
  }
}

const stoppedPollMs = 1000;
/** A process counts as hung if it is in the stopped state (SIGSTOP) in this many consecutive polls. */
const maxStoppedPolls = 3;

/**
 * Calls `onHung` if a process stays stopped by SIGSTOP. It reads /proc, because during startup an HTTP probe cannot
 * tell a stopped process from a slow one. Does nothing on systems without /proc.
 */
export async function watchStopped(pid: number, signal: AbortSignal, onHung: (reason: string) => void): Promise<void> {
  for (let polls = 0; polls < maxStoppedPolls; polls = isStopped(pid) ? polls + 1 : 0) {
    await pause(stoppedPollMs, signal);
    if (signal.aborted) return;
  }
  onHung('it was stopped (SIGSTOP) and did not continue');
}

const isStopped = (pid: number) => /^State:\tT/m.test(readOptional(`/proc/${pid}/status`));

async function answers(
  { ports }: Container,
  hostPorts: HostPorts,
  { httpGet, timeoutSeconds = 1 }: Probe,
): Promise<boolean> {
  const port =
    typeof httpGet?.port === 'number' ? httpGet.port : ports?.find((p) => p.name === httpGet?.port)?.containerPort;
  if (port === undefined) return false;
  const target = { host: localPodIp, port: hostPorts[port] ?? port, path: httpGet?.path ?? '/' };
  const response = await requestTelemetry({ ...target, timeoutMs: timeoutSeconds * 1000, maxBytes: 16 << 20 });
  return response !== undefined && response.status >= 200 && response.status < 400;
}

async function pause(ms: number, signal: AbortSignal): Promise<void> {
  await sleep(ms, undefined, { signal }).catch(() => {});
}
