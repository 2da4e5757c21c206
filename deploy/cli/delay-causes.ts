import type { DelayCause } from '@hayate/worker/inspect/recording.ts';

/** What makes steps longer than they could be, for people. */
export const causes: Readonly<Record<DelayCause, string>> = {
  straggler: 'another rank was late',
  slowLink: 'the link was slower than at the start',
  held: 'other programs, and whatever else held this rank up',
  copies: 'copying gradients, and sending small ones',
  messages: 'latency and handling of messages',
  adding: 'adding gradients',
  order: 'communication.order is FIFO',
  gathering: 'small gradients that are sent whole, not in parts',
  buckets: 'gradients travel in buckets, not one by one',
};
