import type { Order } from '../../communication/types.ts';
import type { PeerInfo } from '../../membership/generated/control.ts';

/**
 * Returns the `communication.order` that all ranks obey, which is that of rank 0. If the spec has changed, a new pod
 * has another order than the surviving pods, and ranks in different orders would wait for each other forever.
 */
export function agreedOrder(ranks: readonly Pick<PeerInfo, 'order'>[]): Order | undefined {
  return (['Priority', 'FIFO'] as const).find((order) => order === ranks[0]!.order);
}
