import { Event } from './generated/event.ts';
import { encodeRecord } from './record.ts';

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
 * The opening records of an event file. They make TensorBoard purge earlier values from `firstStep` on, since a
 * restarted run repeats the steps after its checkpoint.
 */
export function fileHeader(firstStep: number, time: Date): Buffer {
  const wallTime = time.getTime() / 1000;
  const version: Event = { ...empty, wallTime, step: 0, fileVersion: 'brain.Event:2' };
  const start: Event = { ...empty, wallTime, step: firstStep, sessionLog: { status: sessionStart } };
  return Buffer.concat([version, start].map(encodeEvent));
}

/** A record with the values of a step. */
export function scalarsEvent({ step, values }: Scalars, time: Date): Buffer {
  const value = Object.entries(values).map(([tag, simpleValue]) => ({ tag, simpleValue }));
  return encodeEvent({ ...empty, wallTime: time.getTime() / 1000, step, summary: { value } });
}

function encodeEvent(event: Event): Buffer {
  return encodeRecord(Event.encode(event).finish());
}
