import type { WorkerReport } from '@hayate/crds/worker-config.ts';

/** A worker's answer to the operator's poll: which peers and services the worker can reach. */
export interface Testimony extends Pick<WorkerReport, 'lostPeer' | 'reachability' | 'outage' | 'reachesStorage'> {
  pod: string;
  /** True if the worker has missed two polls in a row. */
  isSilent?: boolean | undefined;
  /** The attempt that the worker reports. After a restart, this stays the old attempt until a new pod connects. */
  attempt?: number | undefined;
}

export interface Poll {
  uid: string;
  attempt: number;
  testimonies: readonly Testimony[];
}

/** Whether the job seems to be training: rank 0 answers and no worker has lost a peer. True before the first poll. */
export function seemsToTrain(testimonies: readonly Testimony[]): boolean {
  return testimonies[0]?.isSilent !== true && testimonies.every(({ lostPeer }) => lostPeer === undefined);
}

export function hasAnswered(testimonies: readonly Testimony[], pod: string): boolean {
  return testimonies.some((each) => each.pod === pod && each.isSilent !== true);
}
