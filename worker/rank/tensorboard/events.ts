import { Event } from './generated/event.ts';
import { encodeRecord } from './record.ts';

/** Values that belong to a step, by TensorBoard's tag. */
export interface Scalars {
  /** Steps done. */
  step: number;
  values: Readonly<Record<string, number>>;
}

/** SessionLog.START of TensorFlow. */
const starts = 1;
const empty = { fileVersion: undefined, summary: undefined, sessionLog: undefined };

/**
 * The first records of an event file. They make TensorBoard drop the values of `firstStep` and later steps in earlier
 * files of the run, since a restarted training repeats the steps since its checkpoint.
 */
export function beginning(firstStep: number, time: Date): Buffer {
  const wallTime = time.getTime() / 1000;
  const version: Event = { ...empty, wallTime, step: 0, fileVersion: 'brain.Event:2' };
  const start: Event = { ...empty, wallTime, step: firstStep, sessionLog: { status: starts } };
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
