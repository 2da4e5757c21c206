import { createHash } from 'node:crypto';

/** Fencing token. Connections from another job or attempt are rejected. */
export interface Fence {
  jobUid: string;
  attempt: number;
}

/** Sent in the handshake of every connection. */
export function fenceHash({ jobUid, attempt }: Fence): bigint {
  const text = JSON.stringify([jobUid, attempt]);
  return createHash('sha256').update(text).digest().readBigUInt64LE(0);
}
