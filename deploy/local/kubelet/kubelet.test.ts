import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { publishedPort } from '@hayate/crds/host-ports.ts';
import type { Container } from '@hayate/operator/kube/core.ts';
import { type ConfigurationSource, sourceKey } from './inputs/configuration.ts';
import { type Kubelet, type PodApi, startKubelet } from './kubelet.ts';
import type { Pod } from './pod.ts';
import { logPath, type PodHost, runDirectory } from './pod-process.ts';
import { PortAllocator } from './port-allocator.ts';
import type { PodStatus } from './status.ts';

/** A minimal in-memory API with graceful deletion. */
class MemoryPods implements PodApi {
  readonly pods = new Map<string, Pod & { status?: PodStatus }>();
  readonly statuses: PodStatus[] = [];
  #onPod: (pod: Pod) => void = () => {};
  #onGone: (pod: Pod) => void = () => {};

  watch(onPod: (pod: Pod) => void, onGone: (pod: Pod) => void) {
    this.#onPod = onPod;
    this.#onGone = onGone;
    return Promise.resolve({ stop: () => Promise.resolve() });
  }
  put(pod: Pod): void {
    this.pods.set(pod.metadata.uid, pod as Pod & { status?: PodStatus });
    this.#onPod(structuredClone(pod));
  }
  delete(uid: string, graceSeconds: number): void {
    const pod = this.get(uid);
    pod.metadata.deletionTimestamp = '2026-01-01T00:00:00Z';
    pod.metadata.deletionGracePeriodSeconds = graceSeconds;
    this.put(pod);
  }
  get(uid: string): Pod & { status?: PodStatus } {
    const pod = this.pods.get(uid);
    assert.ok(pod, `pod ${uid} is gone`);
    return pod;
  }
  bind(pod: Pod, nodeName: string) {
    this.get(pod.metadata.uid).spec.nodeName = nodeName;
    return Promise.resolve();
  }
  annotate(pod: Pod, annotations: Record<string, string>) {
    this.get(pod.metadata.uid).metadata.annotations = annotations;
    return Promise.resolve();
  }
  writeStatus(pod: Pod, status: PodStatus) {
    this.statuses.push(status);
    this.get(pod.metadata.uid).status = status;
    return Promise.resolve();
  }
  readonly values = new Map<string, Record<string, string>>();
  readValues(_: Pod, source: ConfigurationSource) {
    return Promise.resolve(this.values.get(sourceKey(source)));
  }
  remove(pod: Pod) {
    if (this.pods.delete(pod.metadata.uid)) this.#onGone(pod);
    return Promise.resolve();
  }
}

const script = (text: string): string[] => [process.execPath, '-e', text];
/** Prints a line at startup and exits on SIGTERM. */
const patient = "process.on('SIGTERM', () => process.exit(143)); setInterval(() => {}, 1000); console.log('up')";
const stubborn = "process.on('SIGTERM', () => console.log('no')); setInterval(() => {}, 1000); console.log('up')";

function pod(name: string, container: Partial<Container>, spec: Partial<Pod['spec']> = {}): Pod {
  return {
    metadata: { name, namespace: 'default', uid: `uid-${name}` },
    spec: { ...spec, containers: [{ name: 'worker', image: 'any', ...container }] },
  };
}

async function until(what: string, holds: () => boolean): Promise<void> {
  const deadline = Date.now() + 10_000;
  while (!holds()) {
    assert.ok(Date.now() < deadline, `waited in vain for: ${what}`);
    await sleep(20);
  }
}

function lives(pid: number): boolean {
  try {
    process.kill(pid, 0);
    return true;
  } catch {
    return false;
  }
}

describe('startKubelet @integration', () => {
  let root: string;
  let api: MemoryPods;
  let host: PodHost;
  let kubelet: Kubelet;
  const problems: string[] = [];

  beforeEach(async () => {
    root = mkdtempSync(join(tmpdir(), 'hayate-kubelet-'));
    api = new MemoryPods();
    problems.length = 0;
    host = {
      directory: runDirectory(root),
      nodeName: 'local',
      gpus: ['GPU-a', 'GPU-b'],
      capacity: { cpu: 2 },
      defaultCommand: [process.execPath, '-e', "console.log('default')"],
      environment: { PATH: process.env['PATH'], NODE_OPTIONS: '--bad', SECRET: 'x' },
      nodePath: process.execPath,
      now: Date.now,
      steadyMs: () => performance.now(),
      onProblem: (message) => problems.push(message),
    };
    kubelet = await startKubelet(api, new PortAllocator(process.pid), host);
  });

  afterEach(async () => {
    await kubelet.close(500);
    rmSync(root, { recursive: true, force: true });
  });

  const state = (uid: string) => api.get(uid).status?.containerStatuses[0]?.state;
  const ended = (uid: string) => {
    const current = state(uid);
    return current !== undefined && 'terminated' in current ? current.terminated : undefined;
  };
  const log = (uid: string) => {
    const path = logPath(host.directory, api.get(uid));
    return existsSync(path) ? readFileSync(path, 'utf8') : '';
  };
  const ports = [{ name: 'http', containerPort: 80 }];
  const addressOf = (uid: string) => `${api.get(uid).status?.podIP}:${publishedPort(api.get(uid), 80)}`;
  const pidOf = (uid: string) => Number(api.get(uid).status?.containerStatuses[0]?.containerID?.slice(10));

  it('runs the command of the first container to its end and reports like a kubelet', async () => {
    api.put(pod('a', { command: script("console.log('out'); console.error('err')") }));
    await until('the end', () => ended('uid-a') !== undefined);
    const status = api.get('uid-a').status;
    assert.equal(api.get('uid-a').spec.nodeName, 'local');
    assert.equal(status?.phase, 'Succeeded');
    assert.equal(ended('uid-a')?.exitCode, 0);
    assert.equal(ended('uid-a')?.reason, 'Completed');
    assert.deepEqual(
      api.statuses.map((s) => s.phase).filter((phase, i, all) => phase !== all[i - 1]),
      ['Running', 'Succeeded'],
    );
    assert.match(log('uid-a'), /^\d{4}-\S+Z stdout F out$/m);
    assert.match(log('uid-a'), /^\d{4}-\S+Z stderr F err$/m);
  });

  it('runs the default command whatever the image when the container names none', async () => {
    api.put(pod('a', {}));
    await until('the end', () => ended('uid-a') !== undefined);
    assert.match(log('uid-a'), /stdout F default$/m);
  });

  it('waits for the ConfigMap that its environment comes from, says so, and starts when it is there', async () => {
    const reference = { name: 'paths', key: 'DATA_DIR' };
    const env = [{ name: 'DATA_DIR', valueFrom: { configMapKeyRef: reference } }];
    api.put(pod('a', { env, command: script('console.log(process.env.DATA_DIR)') }));
    const waiting = () => {
      const current = state('uid-a');
      return current !== undefined && 'waiting' in current ? current.waiting : undefined;
    };
    await until('the reason', () => waiting()?.reason === 'CreateContainerConfigError');
    assert.equal(waiting()?.message, 'configmap "paths" not found');
    api.values.set('ConfigMap/paths', {});
    await until('the next reason', () => waiting()?.message === "couldn't find key DATA_DIR in ConfigMap paths");
    api.values.set('ConfigMap/paths', { DATA_DIR: '/data' });
    await until('the end', () => ended('uid-a') !== undefined);
    assert.match(log('uid-a'), /stdout F \/data$/m);
  });

  it('gives each pod its own address, its name in the hosts file and a minimal environment', async () => {
    const print = script('console.log(JSON.stringify(process.env))');
    const env = [{ name: 'OWN', value: 'at $(POD_NAME)' }];
    const field = { name: 'POD_NAME', valueFrom: { fieldRef: { fieldPath: 'metadata.name' } } };
    api.put(pod('a', { command: print, ports, env: [field, ...env] }, { hostname: 'job-w0', subdomain: 'job' }));
    api.put(pod('b', { command: print, ports }, { hostname: 'job-w1', subdomain: 'job' }));
    await until('both ends', () => ended('uid-a') !== undefined && ended('uid-b') !== undefined);
    const [addressA, addressB] = ['uid-a', 'uid-b'].map(addressOf);
    assert.match(addressA ?? '', /^127\.0\.0\.1:\d+$/);
    assert.notEqual(addressA, addressB);
    assert.deepEqual(JSON.parse(readFileSync(host.directory.hostsFile, 'utf8')), {
      'job-w0.job.default.svc:80': addressA,
      'job-w1.job.default.svc:80': addressB,
    });
    const seen = JSON.parse(log('uid-a').replace(/^\S+ stdout F /, '')) as Record<string, string>;
    assert.equal(seen['OWN'], 'at a');
    assert.equal(`${seen['HAYATE_POD_IP']}:${JSON.parse(seen['HAYATE_HOST_PORTS']!)[80]}`, addressA);
    assert.equal(seen['HAYATE_HOSTS_FILE'], host.directory.hostsFile);
    assert.equal(seen['SECRET'], undefined);
    assert.equal(seen['NODE_OPTIONS'], undefined);
  });

  it('allocates one GPU per pod, and starts a pending pod when one is freed', async () => {
    const show = `console.log('sees ' + process.env.CUDA_VISIBLE_DEVICES); ${patient}`;
    const asking = (name: string) =>
      pod(name, { command: script(show), resources: { limits: { 'nvidia.com/gpu': '1' } } });
    for (const name of ['a', 'b', 'c']) api.put(asking(name));
    api.put(pod('d', { command: script(show) }));
    await until('all but one', () => ['uid-a', 'uid-b', 'uid-d'].every((uid) => log(uid).includes('up')));
    const seen = (uid: string) => /sees (.*)$/m.exec(log(uid))?.[1];
    assert.deepEqual(['uid-a', 'uid-b', 'uid-d'].map(seen), ['GPU-a', 'GPU-b', '']);
    const waiting = api.get('uid-c');
    assert.equal(waiting.spec.nodeName, undefined);
    assert.equal(waiting.status?.phase, 'Pending');
    const [scheduled] = waiting.status?.conditions ?? [];
    assert.deepEqual(
      [scheduled?.type, scheduled?.status, scheduled?.reason],
      ['PodScheduled', 'False', 'Unschedulable'],
    );
    assert.match(scheduled?.message ?? '', /^0\/1 nodes are available: 1 Insufficient nvidia\.com\/gpu\./);
    api.delete('uid-b', 30);
    await until('its turn', () => log('uid-c').includes('up'));
    assert.equal(seen('uid-c'), 'GPU-b');
    assert.equal(api.get('uid-c').status?.conditions.find(({ type }) => type === 'PodScheduled')?.status, 'True');
  });

  it('drops a deleted pending pod, and frees the GPU of a pod that failed to start', async () => {
    const resources = { limits: { 'nvidia.com/gpu': '2' } };
    api.put(pod('a', { command: script(patient), resources }));
    await until('the start', () => log('uid-a').includes('up'));
    api.put(pod('b', { command: script(patient), resources }));
    await until('the reason', () => api.get('uid-b').status?.phase === 'Pending');
    api.delete('uid-b', 30);
    await until('the removal', () => !api.pods.has('uid-b'));
    api.put(pod('c', { command: ['/does/not/exist'], resources }));
    api.put(pod('d', { command: script(patient), resources }));
    api.delete('uid-a', 30);
    await until('the last one', () => log('uid-d').includes('up'));
    assert.equal(ended('uid-c')?.reason, 'StartError');
  });

  it('reports exit code and termination message of a worker that failed', async () => {
    const fail = "fs.writeFileSync(process.env.HAYATE_TERMINATION_LOG, 'lost rank 2'); process.exit(10)";
    api.put(pod('a', { command: script(fail) }));
    await until('the end', () => ended('uid-a') !== undefined);
    assert.equal(api.get('uid-a').status?.phase, 'Failed');
    assert.deepEqual(
      [ended('uid-a')?.exitCode, ended('uid-a')?.reason, ended('uid-a')?.message],
      [10, 'Error', 'lost rank 2'],
    );
  });

  it('reports 128 + signal for a worker that was killed', async () => {
    api.put(pod('a', { command: script(patient) }));
    await until('the start', () => log('uid-a').includes('up'));
    process.kill(pidOf('uid-a'), 'SIGKILL');
    await until('the end', () => ended('uid-a') !== undefined);
    assert.equal(ended('uid-a')?.exitCode, 137);
  });

  it('fails a pod whose command does not exist, with advice', async () => {
    api.put(pod('a', { command: ['/does/not/exist'] }));
    await until('the end', () => ended('uid-a') !== undefined);
    assert.deepEqual([ended('uid-a')?.exitCode, ended('uid-a')?.reason], [128, 'StartError']);
    assert.match(ended('uid-a')?.message ?? '', /"\/does\/not\/exist" was not found .* correct command/);
  });

  it('sends SIGTERM on deletion, reports the exit code, then lets the API forget the pod', async () => {
    api.put(pod('a', { command: script(patient) }));
    await until('the start', () => log('uid-a').includes('up'));
    api.delete('uid-a', 30);
    await until('the removal', () => !api.pods.has('uid-a'));
    const last = api.statuses.at(-1)?.containerStatuses[0]?.state;
    assert.equal(last !== undefined && 'terminated' in last && last.terminated.exitCode, 143);
    assert.deepEqual(readdirSync(host.directory.pids), []);
  });

  it('sends SIGKILL to one that ignores SIGTERM after the grace period, and no sooner', async () => {
    api.put(pod('a', { command: script(stubborn) }));
    await until('the start', () => log('uid-a').includes('up'));
    const from = Date.now();
    api.delete('uid-a', 1);
    await until('the removal', () => !api.pods.has('uid-a'));
    assert.ok(Date.now() - from >= 1000);
    const last = api.statuses.at(-1)?.containerStatuses[0]?.state;
    assert.equal(last !== undefined && 'terminated' in last && last.terminated.exitCode, 137);
  });

  it('kills a pod that the API has forgotten already', async () => {
    api.put(pod('a', { command: script(stubborn) }));
    await until('the start', () => log('uid-a').includes('up'));
    const pid = pidOf('uid-a');
    await api.remove(api.get('uid-a'));
    await until('its end', () => !lives(pid));
  });

  it('kills the child processes of a worker that exits', async () => {
    const parent = `const c = require('child_process').spawn(process.execPath, ['-e', 'setInterval(() => {}, 1000)'],
      {stdio: 'inherit'}); console.log('child ' + c.pid); setTimeout(() => process.exit(0), 100)`;
    api.put(pod('a', { command: script(parent) }));
    await until('the end', () => ended('uid-a') !== undefined);
    const pid = Number(/child (\d+)/.exec(log('uid-a'))?.[1]);
    assert.ok(pid > 1);
    await until('the end of its child', () => !lives(pid));
  });

  it('is ready when the probe on its own address answers', async () => {
    const server = `require('http').createServer((q, r) => r.writeHead(q.url === '/readyz' ? 200 : 404).end())
      .listen(JSON.parse(process.env.HAYATE_HOST_PORTS)[9464], process.env.HAYATE_POD_IP)`;
    const readinessProbe = { httpGet: { path: '/readyz', port: 'telemetry' }, periodSeconds: 1 };
    api.put(pod('a', { command: script(server), ports: [{ name: 'telemetry', containerPort: 9464 }], readinessProbe }));
    await until('readiness', () => api.get('uid-a').status?.containerStatuses[0]?.ready === true);
    assert.equal(api.statuses.find((s) => s.phase === 'Running')?.containerStatuses[0]?.ready, false);
    assert.equal(api.get('uid-a').status?.conditions.find((c) => c.type === 'Ready')?.status, 'True');
  });

  it('kills a process that stays stopped, but not one that continues @linux', async () => {
    for (const name of ['a', 'b']) api.put(pod(name, { command: script('setInterval(() => {}, 1000)') }));
    await until('both', () => ['uid-a', 'uid-b'].every((uid) => pidOf(uid) > 1));
    process.kill(pidOf('uid-a'), 'SIGSTOP');
    process.kill(pidOf('uid-b'), 'SIGSTOP');
    setTimeout(() => process.kill(pidOf('uid-b'), 'SIGCONT'), 500);
    await until('the end', () => ended('uid-a') !== undefined);
    assert.match(ended('uid-a')?.message ?? '', /hung: it was stopped \(SIGSTOP\)/);
    assert.equal(ended('uid-b'), undefined);
  });

  const listing = script("console.log(fs.readdirSync('.')); fs.writeFileSync('kept', '')");
  const owned = (name: string, ownerUid: string, ownerName = 'j'): Pod => {
    const made = pod(name, { command: listing });
    const owner = { apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', name: ownerName, uid: ownerUid };
    Object.assign(made.metadata, {
      labels: { 'hayate.dev/job': ownerName },
      ownerReferences: [{ ...owner, controller: true }],
    });
    return made;
  };
  const run = async (made: Pod) => {
    api.put(made);
    await until('the end', () => ended(made.metadata.uid) !== undefined);
    return /stdout F (.*)$/m.exec(log(made.metadata.uid))?.[1];
  };
  const work = () => join(host.directory.work, 'default');

  it('lets the attempts of a job share a directory and starts a later job of that name with an empty one', async () => {
    assert.equal(await run(owned('a1', 'u1')), '[]');
    assert.equal(await run(owned('a2', 'u1')), "[ 'kept' ]");
    assert.equal(await run(owned('a3', 'u2')), '[]');
    assert.equal(await run(owned('a4', 'u1')), "[ 'kept' ]");
    assert.deepEqual(readdirSync(work()), ['j']);
    assert.deepEqual(readdirSync(join(work(), 'j')), ['kept']);
  });

  it("leaves a job's directory to the job, whatever other pods are named, labelled or owned by", async () => {
    await run(owned('a1', 'u1'));
    const named = pod('j', { command: listing });
    const labelled = pod('b', { command: listing });
    labelled.metadata.labels = { 'hayate.dev/job': 'j' };
    const nameless = pod('c', { command: listing });
    nameless.metadata.labels = { 'hayate.dev/job': '' };
    const outside = pod('d', { command: listing });
    outside.metadata.labels = { 'hayate.dev/job': '../../..' };
    const others = [named, labelled, nameless, outside, owned('e', '../u1', '..'), owned('f', 'u9', '../other')];
    for (const other of others) assert.equal(await run(other), '[]', other.metadata.name);
    assert.equal(await run(owned('a2', 'u1')), "[ 'kept' ]");
    assert.deepEqual(readdirSync(work()), ['j']);
    assert.deepEqual(readdirSync(host.directory.work).sort(), ['.uid', 'default']);
  });

  it('gives a host name to the newest pod of a job, and never lets an unowned pod take it', async () => {
    const names = { hostname: 'j-w0', subdomain: 'j' };
    const waiting = (made: Pod): Pod => {
      made.spec = { ...made.spec, ...names, containers: [{ name: 'c', ports, command: script(patient) }] };
      return made;
    };
    const address = () => JSON.parse(readFileSync(host.directory.hostsFile, 'utf8'))['j-w0.j.default.svc:80'];
    const start = async (made: Pod) => {
      api.put(waiting(made));
      await until('the start', () => log(made.metadata.uid).includes('up'));
      return addressOf(made.metadata.uid);
    };
    const first = await start(owned('a1', 'u1'));
    await start(pod('copy', {}));
    assert.equal(address(), first);
    const second = await start(owned('a2', 'u1'));
    assert.equal(address(), second);
    api.delete('uid-a2', 1);
    await until('its removal', () => !api.pods.has('uid-a2'));
    await until('the older one', () => address() === first);
  });

  it('leaves no process behind when it stops, not even a stubborn one', async () => {
    api.put(pod('a', { command: script(stubborn) }));
    api.put(pod('b', { command: script(patient) }));
    await until('both', () => ['uid-a', 'uid-b'].every((uid) => log(uid).includes('up')));
    const pids = ['uid-a', 'uid-b'].map(pidOf);
    await kubelet.close(200);
    assert.deepEqual(pids.map(lives), [false, false]);
    assert.deepEqual(problems, []);
  });
});
