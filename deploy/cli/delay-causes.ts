import type { DelayCause } from '@hayate/worker/inspect/recording.ts';

/** Human-readable descriptions of the causes of step delays. */
export const delayCauseLabels: Readonly<Record<DelayCause, string>> = {
  straggler: 'straggler rank',
  slowLink: 'link slower than at calibration',
  other: 'other processes or unattributed delays on this rank',
  copies: 'gradient copies and inline sends of small buckets',
  latency: 'message latency and overhead',
  reduction: 'gradient reduction',
  order: 'communication.order is FIFO',
  algorithm: 'extra traffic of the one-shot all-reduce',
  bucketing: 'gradient bucketing',
  sharding: 'waiting for all-gathers and reduce-scatters',
};
