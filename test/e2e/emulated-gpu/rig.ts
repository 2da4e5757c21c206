/** Real workers on emulated GPUs, and on XLA's CPU plugin for comparison. */
import { globSync } from 'node:fs';
import path from 'node:path';
import {
  type EmulatorSettings,
  emulatedGpu,
  type LedgerEntry,
  readLedger,
} from '../../../worker/engine/xla/testing/emulated-gpu/emulator.ts';
import { readSafetensors } from '../../../worker/hugging-face/testing/fine-tune.ts';
import { engineEnvOf } from '../engine-env.ts';
import { patience, range, type WorkerGroupOptions, WorkerRig } from '../worker-group.ts';

const xla = { ...engineEnvOf(process.env), HAYATE_ENGINE: 'xla' };

export const twoByTwo = { worldSize: 4, processesPerWorker: 2 };

export class EmulatedGpuRig extends WorkerRig {
  readonly #ledger = path.join(this.directory, 'ledger');

  /** Gives each rank of the job a GPU, and each worker a node. Callers are delayed unless `settings` say otherwise. */
  async onGpus(job: WorkerGroupOptions, settings: EmulatorSettings = {}): Promise<WorkerGroupOptions> {
    const defaults = { ledger: this.#ledger, delayMs: 10, seed: process.env['SEED'] ?? 1 };
    const env = { ...xla, ...(await emulatedGpu(this.directory, { ...defaults, ...settings })), ...job.env };
    const envByWorker = range(this.config(job).peers.length).map((node) => ({ NCCL_HOSTID: `node${node}` }));
    return { ...patience, envByWorker, ...job, device: 'gpu', env };
  }

  /** Runs the job under another name, so that it shares no checkpoint with that on GPUs. */
  onCpus(job: WorkerGroupOptions, jobName = 'reference'): WorkerGroupOptions {
    return { ...patience, ...job, jobUid: jobName, jobName, env: xla };
  }

  /** All tensors of the exported model or adapter, end to end. */
  async weights(jobName = 'job'): Promise<Float32Array> {
    const [file] = globSync(`${this.directory}/checkpoints/models/default/${jobName}/*.safetensors`);
    return Float32Array.from(Object.values(await readSafetensors(file!)).flatMap(({ data }) => [...data]));
  }

  /** What all ranks have allocated from the driver so far. */
  ledger(): LedgerEntry[] {
    return readLedger(this.#ledger);
  }
}
