import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import type { LoraConfig } from '../../worker/models/hugging-face/architectures/lora-targets.ts';
import type { JobRequest, JobResult } from './hayate-process.ts';
import { type Dtype, modulesOf, type RoundTripCase, type Stage } from './random-case.ts';
import { trueReason } from './refusals.ts';
import type { Server } from './servers.ts';

/** A whole model, or an adapter with the whole model that it belongs to. */
export interface SavedModel {
  folder: string;
  base?: string | undefined;
}

/** The judge of Hayate's exports. Each method rejects if it cannot load a model completely. */
export interface Oracle {
  /** The loss on the case's data. The peers also check that the vision tower is that of the case's input. */
  loss: (model: SavedModel) => Promise<number>;
  /** Null if the start of the new rows is not defined, because an adapter has changed the tables. */
  lossWithTokens: (model: SavedModel, addedTokens: string[]) => Promise<number | null>;
  /** Checks that a model has one of `dtypes`, and that each value is a neighbour of that in `exact`. */
  checkRounding?: (folder: string, exact: string, dtypes: Dtype[]) => Promise<void>;
}

/** A case whose files have been written. */
export interface BuiltCase {
  testCase: RoundTripCase;
  /** Has base/, data.jsonl, and adapter/ if the case has one. Its name must be unique, and valid for a job. */
  folder: string;
  /** The peers' loss of the input. */
  inputLoss: number;
  /** The same with the tokens that the first stage adds. See {@link Oracle.lossWithTokens}. */
  initialLoss: number | null;
}

export type Outcome =
  | { kind: 'passed' }
  | { kind: 'refused'; reason: string }
  | { kind: 'failed'; check: string; message: string };

/** Losses are about 4, and their rounding errors about 5e-7. */
const lossTolerance = 1e-5;

/** Evaluates the input, trains both stages, and compares each export with the job that wrote it. */
export async function roundTrip(built: BuiltCase, hayate: Server, oracle: Oracle): Promise<Outcome> {
  const trip = new RoundTrip(built, hayate, oracle);
  try {
    await trip.run();
    return { kind: 'passed' };
  } catch (error) {
    if (error instanceof Refusal) return { kind: 'refused', reason: error.message };
    return { kind: 'failed', check: trip.check, message: (error as Error).message };
  }
}

/** Runs `causal-lm` on the data of a case. */
export function runJob(hayate: Server, { folder, name, steps, parameters }: JobRequest): Promise<JobResult> {
  const data = join(folder, 'data.jsonl');
  const withData = { data, validationData: data, prompts: [], ...parameters };
  return hayate.call('job', { folder, name, steps, parameters: withData } satisfies JobRequest);
}

class Refusal extends Error {}

/** What a stage starts from. */
interface Start {
  /** The parameter `model`. */
  model: string;
  /** The whole model that an adapter of this stage belongs to. */
  base: string;
  /** The types that a merged export may have. */
  dtypes: Dtype[];
  loss: number | null;
  /** The settings of the adapter, if `model` is one. */
  lora: LoraConfig | undefined;
}

class RoundTrip {
  /** What is being checked. Failures are grouped by it. */
  check = '';
  readonly #built: BuiltCase;
  readonly #hayate: Server;
  readonly #oracle: Oracle;

  constructor(built: BuiltCase, hayate: Server, oracle: Oracle) {
    this.#built = built;
    this.#hayate = hayate;
    this.#oracle = oracle;
  }

  async run(): Promise<void> {
    const { testCase, folder, inputLoss, initialLoss } = this.#built;
    const { stages, adapter } = testCase;
    const base = join(folder, 'base');
    const model = adapter === undefined ? base : join(folder, 'adapter');
    // Without `lora`, an adapter is merged while it is loaded. A first stage that does just that makes this redundant.
    if (initialLoss !== inputLoss || (adapter !== undefined && stages[0].lora !== 'none')) {
      this.check = 'evaluation: the job';
      const evaluated = await this.#job('evaluation', undefined, { model });
      this.check = 'evaluation: the loss';
      assertSameLoss(evaluated.finalLoss, inputLoss);
    }

    const { dtype } = testCase.base;
    const lora = adapter && settingsOf(testCase, model);
    const first = await this.#stage('first', stages[0], { model, base, dtypes: [dtype], loss: initialLoss, lora });

    const { addedTokens } = stages[1];
    this.check = 'second: adding the tokens in the peer';
    const loss = addedTokens.length > 0 ? await this.#oracle.lossWithTokens(first.saved, addedTokens) : first.loss;
    const isWhole = first.saved.base === undefined;
    await this.#stage('second', stages[1], {
      model: `job:${this.#nameOf('first')}`,
      base: isWhole ? first.saved.folder : base,
      // A job's own export is in float32, and remembers the type of the files that it started from.
      dtypes: isWhole ? [dtype, 'float32'] : [dtype],
      loss,
      lora: stages[0].lora === 'continue' ? lora : first.lora,
    });
  }

  async #stage(title: string, stage: Stage, start: Start) {
    const lora = loraOf(stage, start.lora);
    const { addedTokens } = stage;
    this.check = `${title}: the job`;
    const job = await this.#job(title, stage, {
      model: start.model,
      lora,
      ...(addedTokens.length > 0 && { addedTokens }),
      learningRate: lora === undefined ? 0.01 : 0.03,
      lrSchedulerType: 'constant',
    });
    this.check = `${title}: the loss before training`;
    if (start.loss !== null) assertSameLoss(job.initialLoss, start.loss);
    this.check = `${title}: the effect of training`;
    const change = Math.abs(job.finalLoss - job.initialLoss);
    assert.ok(change > 10 * lossTolerance, `the loss has changed by only ${change}`);

    const base = lora && start.base;
    const saved = { folder: job.model!, base };
    this.check = `${title}: the job's own export`;
    await this.#checkExport(saved, job);
    this.check = `${title}: hayate export`;
    await this.#checkExport({ folder: await this.#export(job, 'exported', base ? ['--adapter'] : []), base }, job);
    this.check = `${title}: hayate export --merge --dtype float32`;
    const exact = await this.#export(job, 'merged-float32', ['--merge', '--dtype', 'float32']);
    await this.#checkExport({ folder: exact }, job);
    this.check = `${title}: hayate export --merge`;
    const rounded = await this.#export(job, 'merged', ['--merge']);
    await this.#oracle.checkRounding?.(rounded, exact, start.dtypes);
    return { saved, lora, loss: job.finalLoss };
  }

  #nameOf(title: string): string {
    return `${basename(this.#built.folder)}-${title}`;
  }

  async #job(title: string, stage: Stage | undefined, parameters: JobRequest['parameters']): Promise<JobResult> {
    const { testCase, folder } = this.#built;
    const steps = stage === undefined ? 0 : 2;
    try {
      return await runJob(this.#hayate, { folder, name: this.#nameOf(title), steps, parameters });
    } catch (error) {
      const reason = trueReason((error as Error).message, testCase, stage);
      throw reason === undefined ? error : new Refusal(reason);
    }
  }

  /** @returns the exported folder */
  async #export({ checkpoints }: JobResult, name: string, flags: string[]): Promise<string> {
    const output = join(this.#built.folder, name);
    await this.#hayate.call('export', { args: [checkpoints, '--output', output, ...flags] });
    return join(output, basename(checkpoints));
  }

  async #checkExport(model: SavedModel, { finalLoss }: JobResult): Promise<void> {
    const isAdapter = existsSync(join(model.folder, 'adapter_config.json'));
    assert.ok(isAdapter === (model.base !== undefined), `the export is ${isAdapter ? 'an' : 'no'} adapter`);
    assertSameLoss(finalLoss, await this.#oracle.loss(model));
  }
}

function assertSameLoss(actual: number, expected: number): void {
  assert.ok(Math.abs(actual - expected) <= lossTolerance, `the job has a loss of ${actual}, and the files ${expected}`);
}

/** The parameter `lora` of a stage. */
function loraOf({ lora }: Stage, adapterSettings: LoraConfig | undefined): LoraConfig | undefined {
  if (typeof lora === 'object') return lora;
  return { none: undefined, continue: {}, repeat: adapterSettings }[lora];
}

/** The settings that a user would copy from adapter_config.json. */
function settingsOf({ base, adapter }: RoundTripCase, folder: string): LoraConfig {
  const saved = JSON.parse(readFileSync(join(folder, 'adapter_config.json'), 'utf8'));
  const { target_modules, exclude_modules } = adapter!.settings;
  // PEFT saves the modules that all-linear has matched. With experts, Hayate's all-linear means other modules.
  const isAllLinear = target_modules === 'all-linear' && !exclude_modules && !modulesOf(base.architecture).hasExperts;
  const hasNames = Array.isArray(saved.target_modules) && saved.target_modules.length > 0;
  return {
    rank: saved.r,
    alpha: saved.lora_alpha,
    ...(hasNames && { targetModules: isAllLinear ? 'all-linear' : saved.target_modules }),
    ...(saved.modules_to_save && { modulesToSave: saved.modules_to_save }),
  };
}
