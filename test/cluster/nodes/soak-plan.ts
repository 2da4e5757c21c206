import { generator } from '@hayate/worker/engine/random.ts';

export const soakNodes = 4;
export const faultKinds = [
  'powerOff',
  'reboot',
  'shutdown',
  'kill',
  'cutAll',
  'cutApi',
  'cutPods',
  'runtime',
  'storageOutage',
  'dnsOutage',
] as const;
export type FaultKind = (typeof faultKinds)[number];

export interface Fault {
  kind: FaultKind;
  /** An outage hits all nodes, and kills the workers of this one. */
  node: number;
  startSeconds: number;
  /** Until the node is booted or healed. */
  seconds: number;
}

const durationSeconds: Record<FaultKind, readonly [min: number, max: number]> = {
  powerOff: [20, 120],
  reboot: [0, 0],
  shutdown: [40, 120],
  kill: [0, 0],
  cutAll: [10, 90],
  cutApi: [30, 120],
  cutPods: [10, 90],
  runtime: [60, 120],
  storageOutage: [130, 180],
  dnsOutage: [30, 90],
};

/**
 * Draws the faults of a soak test, in the order of their starts. Each round has every kind once. Every other gap is so
 * short that the next fault hits a start or a recovery, and the others leave time to train.
 */
export function planFaults(seed: number, totalSeconds: number): Fault[] {
  const random = generator(seed);
  const between = (min: number, max: number) => min + Math.floor(random() * (max - min + 1));
  const faults: Fault[] = [];
  const kinds: FaultKind[] = [];
  for (let startSeconds = between(10, 40); ; ) {
    if (kinds.length === 0) kinds.push(...faultKinds);
    const kind = kinds.splice(between(0, kinds.length - 1), 1)[0]!;
    const seconds = between(...durationSeconds[kind]);
    if (startSeconds + seconds > totalSeconds) return faults;
    const isBusy = (node: number) =>
      faults.some((fault) => fault.node === node && fault.startSeconds + fault.seconds >= startSeconds);
    const free = Array.from({ length: soakNodes }, (_, node) => node).filter((node) => !isBusy(node));
    faults.push({ kind, node: free[between(0, free.length - 1)]!, startSeconds, seconds });
    startSeconds += faults.length % 2 === 0 ? between(5, 60) : between(130, 165);
  }
}
