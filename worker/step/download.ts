import type { Engine } from '../engine/engine.ts';
import type { Handle } from '../engine/tensor.ts';
import type { Transfer } from '../engine/transfers.ts';

/** Keeps the copy engine busy, and bounds the staging memory that XLA allocates if the target is not page-locked. */
const maxInFlightBytes = 256 << 20;

/** Copies tensors to the host with overlapping transfers, and waits for all of them. */
export function download(engine: Engine, tensors: readonly { handle: Handle; data: Float32Array }[]): void {
  const inFlight: { transfer: Transfer; bytes: number }[] = [];
  let inFlightBytes = 0;
  for (const { handle, data } of tensors) {
    inFlight.push({ transfer: engine.send(handle, data), bytes: data.byteLength });
    inFlightBytes += data.byteLength;
    while (inFlightBytes > maxInFlightBytes) {
      const oldest = inFlight.shift() as (typeof inFlight)[number];
      engine.transfers?.wait(oldest.transfer);
      inFlightBytes -= oldest.bytes;
    }
  }
  for (const { transfer } of inFlight) engine.transfers?.wait(transfer);
}
