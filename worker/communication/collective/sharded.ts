/**
 * The collectives for sharded training. Their buffer has one row for each rank of the group. A reduce-scatter sums row
 * r on rank r. An all-gather copies row r from rank r to all ranks. An all-to-all sends every row r to rank r.
 */

import { chunks, pipelineRounds, receivers, senders } from './chunks.ts';
import type { CollectiveShape, Step } from './step.ts';

export function program(
  { rank, elements, chunkElements }: CollectiveShape,
  { phase, group, rowElements }: NonNullable<CollectiveShape['sharded']>,
): Step[] {
  const to = receivers(rank, group);
  const from = senders(rank, group);
  const rounds = chunks(0, elements, chunkElements).map(({ offset, length }): Step[] => {
    const chunkOf = (owner: number) => ({ offset: group.indexOf(owner) * rowElements + offset, length });
    if (phase === 'all-gather') {
      return [
        { kind: 'send', to, content: 'sum', ...chunkOf(rank) },
        ...from.map((owner): Step => ({ kind: 'receive', from: owner, content: 'sum', ...chunkOf(owner) })),
      ];
    }
    if (phase === 'all-to-all') {
      const receivedOffset = (sender: number) => group.length * rowElements + chunkOf(sender).offset;
      return [
        ...to.map((owner): Step => ({ kind: 'send', to: [owner], content: 'sum', label: offset, ...chunkOf(owner) })),
        ...from.map((sender): Step => {
          return {
            kind: 'receive',
            from: sender,
            content: 'sum',
            label: offset,
            offset: receivedOffset(sender),
            length,
          };
        }),
      ];
    }
    const content = 'localGradient';
    return [
      ...to.map((owner): Step => ({ kind: 'send', to: [owner], content, ...chunkOf(owner) })),
      ...from.map((other): Step => ({ kind: 'receive', from: other, content, ...chunkOf(rank) })),
      { kind: 'add', ranks: group, ...chunkOf(rank) },
    ];
  });
  return pipelineRounds(rounds);
}
