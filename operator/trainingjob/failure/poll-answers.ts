import type { WorkerReport } from '@hayate/crds/worker-report.ts';

/** A worker's answer to the operator's poll: which peers and services the worker can reach. */
export interface PollAnswer extends Pick<WorkerReport, 'lostPeer' | 'reachability' | 'outage' | 'reachesStorage'> {
  pod: string;
  /** True if the worker has missed two polls in a row. */
  isSilent?: boolean | undefined;
  /** True if the worker does not accept the job's status token. */
  isRefused?: boolean | undefined;
  /**
   * The attempt number that the worker reports. A worker that keeps running through a restart reports the previous
   * attempt until a replacement pod connects to it.
   */
  attempt?: number | undefined;
}

export interface Poll {
  uid: string;
  attempt: number;
  pollAnswers: readonly PollAnswer[];
}

/** Whether the job seems to be training: rank 0 answers and no worker has lost a peer. True before the first poll. */
export function seemsToTrain(pollAnswers: readonly PollAnswer[]): boolean {
  return pollAnswers[0]?.isSilent !== true && pollAnswers.every(({ lostPeer }) => lostPeer === undefined);
}

export function hasAnswered(pollAnswers: readonly PollAnswer[], pod: string): boolean {
  return pollAnswers.some((each) => each.pod === pod && each.isSilent !== true);
}
