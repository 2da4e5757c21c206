/** A thread that sends queued messages, so that the communication thread can receive at the same time. */
import { workerData } from 'node:worker_threads';
import { AllReduceError } from '../errors/all-reduce-error.ts';
import type { SharedAllReduce } from './all-reduce.ts';
import { waitFor } from './chunks.ts';
import { SharedState, toRecord } from './shared-state.ts';
import { openStream } from './transport/connection.ts';
import { writeQueued } from './transport/queued-stream.ts';
import { Ring } from './transport/ring.ts';

export interface SenderThreadData {
  shared: SharedAllReduce;
  queue: SharedArrayBuffer;
  thread: number;
}

const { shared, queue: memory, thread } = workerData as SenderThreadData;
const state = new SharedState(shared.memory.buffer, shared.plan.buckets.length);
const streams = shared.connections.map(openStream);
const queue = new Ring(memory);
try {
  writeQueued(queue, shared.memory.buffer, (rank, bucket, header, payload) =>
    waitFor({ state, thread, rank, bucket }, () => streams[rank]!.write(header, payload)),
  );
} catch (error) {
  if (!(error instanceof AllReduceError)) throw error;
  state.fail(toRecord(error));
  queue.close();
}
