import { mkdirSync } from 'node:fs';
import { type HostPorts, hostPortAnnotation } from '@hayate/crds/host-ports.ts';
import { grantGpus } from './gpus.ts';
import { killOrphans, ProcessGuard } from './guard.ts';
import { HostsFile } from './hosts.ts';
import type { ConfigurationSource } from './inputs/configuration.ts';
import { type PodInputs, readInputs } from './inputs/pod-inputs.ts';
import { type Pod, podKey } from './pod.ts';
import { type PodHost, removePodDirectory, startPod, terminationMessage, unwritable } from './pod-process.ts';
import type { PortAllocator } from './port-allocator.ts';
import { watchLiveness, watchReadiness, watchStopped } from './probes.ts';
import type { ExitStatus, RunningChild } from './process.ts';
import { type PodStatus, podStatus, unscheduledStatus } from './status.ts';
import { type Action, type ProcessState, planSync } from './sync.ts';

/** The API calls that the kubelet makes. Calls for a deleted pod do nothing. */
export interface PodApi {
  /** Lists and watches pods in all namespaces. */
  watch(onPod: (pod: Pod) => void, onGone: (pod: Pod) => void): Promise<{ stop(): Promise<void> }>;
  bind(pod: Pod, nodeName: string): Promise<void>;
  annotate(pod: Pod, annotations: Record<string, string>): Promise<void>;
  writeStatus(pod: Pod, status: PodStatus): Promise<void>;
  /** Reads a ConfigMap or Secret in the pod's namespace. Resolves to undefined if the object does not exist. */
  readValues(pod: Pod, source: ConfigurationSource): Promise<Readonly<Record<string, string>> | undefined>;
  /** Deletes the pod with a grace period of 0. A newer pod with the same name is not deleted. */
  remove(pod: Pod): Promise<void>;
}

export interface Kubelet {
  /** Whether the pod's process is running, so that its log may still grow. */
  isRunning(uid: string): boolean;
  /** Terminates all processes (SIGTERM, then SIGKILL after `graceMs`) without further API writes. */
  close(graceMs: number): Promise<void>;
}

interface PodRecord {
  pod: Pod;
  gone: boolean;
  process: ProcessState;
  /** Maps each container port to its port on this machine. The ports stay reserved until the pod is deleted. */
  hostPorts: Record<number, number>;
  child?: RunningChild;
  status?: PodStatus;
  written: string;
  probe: AbortController;
  /** Why the process was considered hung and killed. */
  hung?: string;
  timer?: NodeJS.Timeout;
  busy: boolean;
  dirty: boolean;
}

const maxTimerMs = 2 ** 31 - 1;
const retryMs = 1000;

/** Runs a cluster's pods as local processes. {@link planSync} decides what to do for each pod. */
export async function startKubelet(api: PodApi, ports: PortAllocator, host: PodHost): Promise<Kubelet> {
  killOrphans(host.directory.pids, host.directory.hostsFile);
  mkdirSync(host.directory.logs, { recursive: true });
  const kubelet = new PodRunner(api, ports, host);
  const watch = await api.watch(
    (pod) => kubelet.observe(pod),
    (pod) => kubelet.lose(pod),
  );
  return {
    isRunning: (uid) => kubelet.isRunning(uid),
    close: async (graceMs) => {
      await watch.stop();
      await kubelet.close(graceMs);
    },
  };
}

class PodRunner {
  readonly #api: PodApi;
  readonly #ports: PortAllocator;
  readonly #host: PodHost;
  readonly #hosts: HostsFile;
  readonly #guard: ProcessGuard;
  /** Keyed by UID, because a recreated pod has the same name. */
  readonly #records = new Map<string, PodRecord>();
  /** GPUs allocated to running processes, by pod UID. */
  readonly #gpus = new Map<string, readonly string[]>();
  #closing = false;

  constructor(api: PodApi, ports: PortAllocator, host: PodHost) {
    this.#api = api;
    this.#ports = ports;
    this.#host = host;
    this.#hosts = new HostsFile(host.directory.hostsFile);
    this.#guard = new ProcessGuard(host.directory.pids);
  }

  observe(pod: Pod): void {
    const record = this.#records.get(pod.metadata.uid) ?? {
      pod,
      gone: false,
      process: { kind: 'none' },
      hostPorts: {},
      written: '',
      probe: new AbortController(),
      busy: false,
      dirty: false,
    };
    record.pod = pod;
    this.#records.set(pod.metadata.uid, record);
    this.#poke(record);
  }

  lose(pod: Pod): void {
    const record = this.#records.get(pod.metadata.uid);
    if (record === undefined) return;
    record.gone = true;
    this.#poke(record);
  }

  isRunning(uid: string): boolean {
    return this.#records.get(uid)?.process.kind === 'running';
  }

  async close(graceMs: number): Promise<void> {
    this.#closing = true;
    const ends: Promise<unknown>[] = [];
    for (const record of this.#records.values()) {
      clearTimeout(record.timer);
      record.probe.abort();
      record.child?.signal('SIGTERM');
      if (record.child !== undefined) ends.push(record.child.ended);
    }
    const kill = setTimeout(() => {
      for (const record of this.#records.values()) record.child?.signal('SIGKILL');
    }, graceMs);
    await Promise.all(ends);
    clearTimeout(kill);
    await this.#guard.close();
    this.#ports.close();
  }

  /** Reconciles a pod. If the pod is already being reconciled, one more pass runs afterwards. */
  #poke(record: PodRecord): void {
    record.dirty = true;
    if (record.busy) return;
    record.busy = true;
    void this.#settle(record).finally(() => {
      record.busy = false;
    });
  }

  async #settle(record: PodRecord): Promise<void> {
    while (record.dirty && !this.#closing) {
      record.dirty = false;
      clearTimeout(record.timer);
      const pod = record.gone ? undefined : record.pod;
      const grant = grantGpus(record.pod, this.#host.gpus, this.#gpus);
      const plan = planSync(pod, record.process, this.#host.nodeName, this.#host.steadyMs(), grant);
      try {
        // The GPUs in `grant` are not reserved yet. This is safe, because #start reserves them before its first await.
        for (const action of plan.actions) await this.#execute(record, action, grant.ok ? grant.gpus : []);
        if (plan.wakeInMs !== undefined) this.#wake(record, plan.wakeInMs);
      } catch (error) {
        if (this.#closing) return;
        this.#host.onProblem(`pod ${podKey(record.pod)}: ${(error as Error).message}`);
        this.#wake(record, retryMs);
      }
    }
  }

  #wake(record: PodRecord, inMs: number): void {
    record.timer = setTimeout(() => this.#poke(record), Math.min(inMs, maxTimerMs));
  }

  async #execute(record: PodRecord, action: Action, gpus: readonly string[]): Promise<void> {
    switch (action.kind) {
      case 'start':
        return this.#start(record, gpus);
      case 'wait':
        return this.#write(record, unscheduledStatus(action.message, record.status, this.#host.now()));
      case 'terminate':
        if (record.process.kind !== 'running') return;
        if (record.process.stopping === undefined) record.child?.signal('SIGTERM');
        record.process = { ...record.process, stopping: action };
        return this.#report(record);
      case 'kill':
        if (record.process.kind !== 'running') return;
        record.child?.signal('SIGKILL');
        record.process = { ...record.process, killed: true };
        return;
      case 'report':
        return this.#report(record);
      case 'finalize':
        return this.#api.remove(record.pod);
      case 'forget':
        return this.#forget(record);
    }
  }

  async #start(record: PodRecord, gpus: readonly string[]): Promise<void> {
    const { pod, hostPorts } = record;
    if (gpus.length > 0) this.#gpus.set(pod.metadata.uid, gpus);
    if ((pod.spec.nodeName ?? '') === '') await this.#api.bind(pod, this.#host.nodeName);
    const needed = await readInputs(pod, (source) => this.#api.readValues(pod, source));
    if (needed.ok) await this.#publishPorts(record);
    if (record.gone || this.#closing) return;
    if (!needed.ok) {
      record.process = { kind: 'none', missing: needed.message };
      this.#wake(record, retryMs);
      return;
    }
    const startedMs = this.#host.now();
    const started = await this.#launch(pod, hostPorts, gpus, needed.inputs);
    if ('exitCode' in started) {
      this.#finish(record, startedMs, started);
      return;
    }
    record.child = started;
    record.process = { kind: 'running', pid: started.pid, startedMs, ready: false };
    // If close() ran while the process was starting, close() has missed the process, so kill it here.
    if (this.#closing) started.signal('SIGKILL');
    void started.ended.then((ended) => {
      this.#guard.remove(started.pid);
      this.#finish(record, startedMs, { ...ended, problem: record.hung ?? ended.problem });
    });
    const kill = (reason: string) => {
      if (record.process.kind !== 'running' || record.process.stopping !== undefined) return;
      record.hung = `the process hung: ${reason}, so it was killed`;
      started.signal('SIGKILL');
    };
    // Kill the process if it is paused by SIGSTOP during startup. Once the container is ready, this watch ends, because
    // the livenessProbe then detects a paused process.
    const probed = new AbortController();
    void watchStopped(started.pid, AbortSignal.any([record.probe.signal, probed.signal]), kill);
    const container = pod.spec.containers[0];
    if (container === undefined) return;
    const update = (probes: { ready: boolean } | { hasStarted: true }) => {
      if (record.process.kind !== 'running') return;
      record.process = { ...record.process, ...probes };
      this.#poke(record);
    };
    void watchLiveness(container, hostPorts, record.probe.signal, kill, () => update({ hasStarted: true }));
    void watchReadiness(container, hostPorts, record.probe.signal, (ready) => {
      if (ready && container.livenessProbe?.httpGet !== undefined) probed.abort();
      update({ ready });
    });
  }

  async #publishPorts({ pod, hostPorts }: PodRecord): Promise<void> {
    for (const { containerPort } of pod.spec.containers[0]?.ports ?? []) {
      hostPorts[containerPort] ??= await this.#ports.allocate();
    }
    const annotations = Object.entries(hostPorts).map(([from, to]) => [hostPortAnnotation(from), String(to)] as const);
    if (annotations.length > 0) await this.#api.annotate(pod, Object.fromEntries(annotations));
  }

  /** Registers the pod in the hosts file and starts its process. On failure, returns a StartError exit status. */
  async #launch(
    pod: Pod,
    hostPorts: HostPorts,
    gpus: readonly string[],
    inputs: PodInputs,
  ): Promise<RunningChild | ExitStatus> {
    let child: RunningChild | undefined;
    try {
      this.#hosts.add(pod, hostPorts);
      const started = await startPod(pod, hostPorts, gpus, inputs, this.#host);
      if ('exitCode' in started) return started;
      child = started;
      this.#guard.add(child.pid, podKey(pod));
      return child;
    } catch (error) {
      child?.signal('SIGKILL');
      await child?.ended;
      return unwritable(this.#host.directory.pids, error);
    }
  }

  #finish(record: PodRecord, startedMs: number, ended: ExitStatus): void {
    record.probe.abort();
    delete record.child;
    record.process = {
      kind: 'ended',
      startedMs,
      finishedMs: this.#host.now(),
      exitCode: ended.exitCode,
      reason: ended.reason,
      message: terminationMessage(this.#host.directory, record.pod, ended),
    };
    this.#releaseGpus(record);
    this.#poke(record);
  }

  /** Frees the pod's GPUs and retries pending pods, oldest first. */
  #releaseGpus({ pod }: PodRecord): void {
    if (!this.#gpus.delete(pod.metadata.uid)) return;
    for (const record of this.#records.values()) if (record.process.kind === 'none') this.#poke(record);
  }

  async #report(record: PodRecord): Promise<void> {
    if (record.gone) return;
    await this.#write(record, podStatus(record.pod, record.process, record.status, this.#host.now()));
  }

  async #write(record: PodRecord, status: PodStatus): Promise<void> {
    record.status = status;
    const text = JSON.stringify(status);
    if (text === record.written) return;
    await this.#api.writeStatus(record.pod, status);
    record.written = text;
  }

  #forget(record: PodRecord): void {
    clearTimeout(record.timer);
    this.#hosts.remove(record.pod, record.hostPorts);
    removePodDirectory(this.#host.directory, record.pod);
    for (const port of Object.values(record.hostPorts)) this.#ports.release(port);
    this.#records.delete(record.pod.metadata.uid);
    this.#releaseGpus(record);
  }
}
