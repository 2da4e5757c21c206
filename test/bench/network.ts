/** An emulated network with rate-limited links: one network namespace per node, joined by a bridge. */
import { execFileSync, fork, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { globSync, readFileSync } from 'node:fs';
import path from 'node:path';
import type { RankPlacement } from './ranks.ts';

const requirements: readonly { command: readonly [string, ...string[]]; message: string }[] = [
  { command: ['ip', '-Version'], message: 'ip is not installed: apt-get install iproute2' },
  { command: ['tc', '-Version'], message: 'tc is not installed: apt-get install iproute2' },
  {
    command: ['unshare', '--net', '--mount', 'true'],
    message:
      'no permission to create network namespaces: run as root (in a container, with CAP_SYS_ADMIN and CAP_NET_ADMIN)',
  },
];

/** Returns one message per unmet requirement for network emulation. */
export function missingForNetwork(): string[] {
  const succeeds = ([program, ...args]: readonly [string, ...string[]]) => spawnSync(program, args).status === 0;
  return requirements.filter(({ command }) => !succeeds(command)).map(({ message }) => message);
}

/**
 * Runs a module in new network, mount and PID namespaces. Resolves to the message the module sends, or rejects if it
 * exits without one. Its network and child processes are destroyed when it exits. It also exits if the caller dies,
 * even from SIGKILL.
 */
export async function runIsolated<Result>(script: URL, argument: unknown): Promise<Result> {
  const child = fork(script, [JSON.stringify(argument)], {
    execPath: 'unshare',
    execArgv: ['--net', '--mount', '--pid', '--fork', '--kill-child', '--mount-proc', process.execPath],
    serialization: 'advanced',
  });
  const ended = once(child, 'exit').then(([code]) => {
    throw new Error(`the emulated run exited with code ${code} before reporting a result`);
  });
  const [result] = (await Promise.race([once(child, 'message'), ended])) as [Result];
  child.disconnect();
  return result;
}

export interface LinkShape {
  bitsPerSecond: number;
}

/**
 * Creates the network and returns each node's placement. Node n gets the address 10.0.0.(n + 1). Call this only from a
 * module started by {@link runIsolated}.
 */
export function buildNetwork(nodes: number, shape: LinkShape): RankPlacement[] {
  // `ip netns` stores its names in /run, so mount a private one.
  run('mount -t tmpfs none /run');
  run('ip link add switch type bridge');
  run('ip link set switch up');
  const placements = Array.from({ length: nodes }, (_, node) => {
    const name = `node${node}`;
    const host = `10.0.0.${node + 1}`;
    run(`ip netns add ${name}`);
    run(`ip link add ${name} type veth peer name eth0 netns ${name}`);
    run(`ip link set ${name} master switch up`);
    run(`ip -netns ${name} address add ${host}/24 dev eth0`);
    run(`ip -netns ${name} link set eth0 up`);
    run(`ip -netns ${name} link set lo up`);
    return { host, enter: ['ip', 'netns', 'exec', name] };
  });
  shapeLinks(nodes, shape);
  return placements;
}

/** Limits both the egress and the ingress of every node. */
export function shapeLinks(nodes: number, { bitsPerSecond }: LinkShape): void {
  // The token bucket must be large enough that late kernel scheduling does not cost bandwidth.
  const burstBytes = Math.max(128 << 10, Math.round((bitsPerSecond / 8) * 0.5e-3));
  const shape = `root tbf rate ${Math.round(bitsPerSecond)}bit burst ${burstBytes} limit ${queueBytes}`;
  for (let node = 0; node < nodes; node++) {
    run(`tc -netns node${node} qdisc replace dev eth0 ${shape}`);
    run(`tc qdisc replace dev node${node} ${shape}`);
  }
}

/**
 * Reserves one core for the communication threads of the ranks that this process starts later, and confines all other
 * threads to the remaining cores. Like a network card, the links then make progress while all ranks compute. Call this
 * only from a module started by {@link runIsolated}, which sees no other processes.
 */
export function reserveNetworkCore(): void {
  const allowed = /^Cpus_allowed_list:\s*(.*)$/m.exec(readFileSync('/proc/self/status', 'utf8'))![1]!;
  const [networkCore, ...computeCores] = allowed.split(',').flatMap((range) => {
    const [first = 0, last = first] = range.split('-').map(Number);
    return Array.from({ length: last - first + 1 }, (_, at) => first + at);
  });
  if (computeCores.length === 0) throw new RangeError('--network-core needs at least two cores');
  run(`taskset --all-tasks --cpu-list --pid ${computeCores.join()} ${process.pid}`);
  const moved = new Set<string>();
  // A rank starts its communication threads before its first step, so the warm-up steps cover the delay of polling.
  const moveNewThreads = () => {
    for (const thread of globSync('/proc/[0-9]*/task/*')) {
      if (moved.has(thread) || !/^(channel|sender) /.test(nameOfThread(thread))) continue;
      spawnSync('taskset', ['--cpu-list', '--pid', String(networkCore), path.basename(thread)]);
      moved.add(thread);
    }
  };
  setInterval(moveNewThreads, 1000).unref();
}

/** Returns the empty string if the thread has ended. */
function nameOfThread(directory: string): string {
  try {
    return readFileSync(path.join(directory, 'comm'), 'utf8');
  } catch {
    return '';
  }
}

/** The bytes that the first node has sent so far, headers included. */
export function firstNodeSentBytes(): number {
  return Number(/node0:\s*(\d+)/.exec(readFileSync('/proc/net/dev', 'utf8'))?.[1]);
}

function run(command: string): void {
  const [program, ...args] = command.split(' ') as [string, ...string[]];
  execFileSync(program, args);
}

/** Large enough for all in-flight data, so that no packets are dropped. */
const queueBytes = 64 << 20;

/** Goodput: a 1514-byte frame carries 1448 bytes of payload. */
export function payloadBytesPerSecond({ bitsPerSecond }: LinkShape): number {
  return ((bitsPerSecond / 8) * 1448) / 1514;
}
