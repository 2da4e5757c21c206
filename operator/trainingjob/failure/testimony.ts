import type { WorkerReport } from '@hayate/crds/worker-config.ts';

/** A worker's answer to the operator's poll: which peers and services the worker can reach. */
export interface Testimony extends Pick<WorkerReport, 'lostPeer' | 'reachability' | 'outage' | 'reachesStorage'> {
  pod: string;
  /** The worker has not answered twice in a row. */
  isSilent?: boolean | undefined;
  /** The attempt in the worker's report. A survivor reports the old attempt until a new pod announces the next. */
  attempt?: number | undefined;
}

/** The latest answers of a job's workers. Rank 0 is first. */
export interface Poll {
  uid: string;
  attempt: number;
  testimonies: readonly Testimony[];
}

/** Whether the group still trains as far as the operator knows. True before the first poll. */
export function seemsToTrain(testimonies: readonly Testimony[]): boolean {
  return testimonies[0]?.isSilent !== true && testimonies.every(({ lostPeer }) => lostPeer === undefined);
}

export function hasAnswered(testimonies: readonly Testimony[], pod: string): boolean {
  return testimonies.some((each) => each.pod === pod && each.isSilent !== true);
}
