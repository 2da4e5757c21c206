import type { DelayCause } from '@hayate/worker/inspect/recording.ts';

export const delayCauseLabels: Readonly<Record<DelayCause, string>> = {
  straggler: 'straggler rank',
  slowLink: 'link slower than at calibration',
  other: 'message latency, bucketing or other processes',
  copies: 'gradient copies and inline sends of small buckets',
  sharding: 'waiting for all-gathers and reduce-scatters',
};
