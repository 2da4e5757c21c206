import { Event } from './generated/event.ts';

/**
 * Frames `data` as a record of a TFRecord file: its length, a checksum of the length, the data, and a checksum of the
 * data. Source: https://www.tensorflow.org/tutorials/load_data/tfrecord#tfrecords_format_details
 */
export function encodeRecord(data: Uint8Array): Buffer {
  const record = Buffer.alloc(12 + data.length + 4);
  record.writeBigUInt64LE(BigInt(data.length), 0);
  record.writeUInt32LE(masked(crc32c(record.subarray(0, 8))), 8);
  record.set(data, 12);
  record.writeUInt32LE(masked(crc32c(data)), 12 + data.length);
  return record;
}

/** Applies the rotation and offset that the TFRecord format requires for every stored CRC. */
function masked(checksum: number): number {
  return (((checksum >>> 15) | (checksum << 17)) + 0xa282ead8) >>> 0;
}

/** Castagnoli's polynomial, bits reversed. */
const polynomial = 0x82f63b78;

const table = Uint32Array.from({ length: 256 }, (_, byte) => {
  let remainder = byte;
  for (let bit = 0; bit < 8; bit++) remainder = (remainder >>> 1) ^ (remainder & 1 ? polynomial : 0);
  return remainder;
});

/** CRC-32C, as in RFC 3720. Node's zlib.crc32 cannot be used, because it has a different polynomial. */
export function crc32c(data: Uint8Array): number {
  let remainder = 0xffffffff;
  for (const byte of data) remainder = (remainder >>> 8) ^ (table[(remainder ^ byte) & 0xff] as number);
  return ~remainder >>> 0;
}

/** Scalar values of one step, keyed by TensorBoard tag. */
export interface Scalars {
  /** Number of completed steps. */
  step: number;
  values: Readonly<Record<string, number>>;
}

/** TensorFlow's SessionLog.START. */
const sessionStart = 1;
const empty = { fileVersion: undefined, summary: undefined, sessionLog: undefined };

/**
 * Returns the opening records of an event file. They make TensorBoard discard the values that it already has for
 * `firstStep` and later steps. This is needed because a restarted run repeats the steps after its checkpoint.
 */
export function fileHeader(firstStep: number, time: Date): Buffer {
  const wallTime = time.getTime() / 1000;
  const version: Event = { ...empty, wallTime, step: 0, fileVersion: 'brain.Event:2' };
  const start: Event = { ...empty, wallTime, step: firstStep, sessionLog: { status: sessionStart } };
  return Buffer.concat([version, start].map(encodeEvent));
}

export function scalarsEvent({ step, values }: Scalars, time: Date): Buffer {
  const value = Object.entries(values).map(([tag, simpleValue]) => ({ tag, simpleValue }));
  return encodeEvent({ ...empty, wallTime: time.getTime() / 1000, step, summary: { value } });
}

function encodeEvent(event: Event): Buffer {
  return encodeRecord(Event.encode(event).finish());
}
