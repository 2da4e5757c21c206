import { createHash } from 'node:crypto';

/** The first message of every connection. See handshake.ts. */
export interface Hello {
  fence: bigint;
  rank: number;
  worldSize: number;
  /** 0 is the control link (link.ts). Data connections are numbered from 1. */
  channel: number;
}

export const helloBytes = 24;
/** "HYT4" in ASCII. The value changes with the protocol version, so peers with a different version are rejected. */
const magic = 0x34_54_59_48;

export function encodeHello({ fence, rank, worldSize, channel }: Hello): Buffer {
  const bytes = Buffer.alloc(helloBytes);
  for (const [at, word] of [magic, rank, worldSize, channel].entries()) bytes.writeUInt32LE(word, 4 * at);
  bytes.writeBigUInt64LE(fence, 16);
  return bytes;
}

/** Returns undefined if `bytes` is not a valid handshake. */
export function decodeHello(bytes: Buffer): Hello | undefined {
  if (bytes.length !== helloBytes || bytes.readUInt32LE(0) !== magic) return undefined;
  const [rank, worldSize, channel] = [4, 8, 12].map((at) => bytes.readUInt32LE(at)) as [number, number, number];
  return { fence: bytes.readBigUInt64LE(16), rank, worldSize, channel };
}

/** Identifies a job and its attempt. A rank rejects connections whose `Hello` names a different job or attempt. */
export interface Fence {
  jobUid: string;
  attempt: number;
}

export function fenceHash({ jobUid, attempt }: Fence): bigint {
  const text = JSON.stringify([jobUid, attempt]);
  return createHash('sha256').update(text).digest().readBigUInt64LE(0);
}
