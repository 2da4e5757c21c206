import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { createScope, withScope } from '../../worker/data/scope.ts';
import { tf } from '../../worker/engine/tf.ts';
import { fromPretrained } from '../../worker/models/hugging-face/from-pretrained.ts';
import { smolLm3 } from '../../worker/models/hugging-face/testing/fine-tune.ts';
import type { IndexedDataset } from '../../worker/program/define.ts';
import { loadProgram } from '../../worker/program/load.ts';
import { parseParameters } from '../../worker/program/parameters.ts';
import { engineEnvOf } from '../e2e/engine-env.ts';
import { complete } from '../e2e/outcomes.ts';
import { patience, type WorkerGroupOptions, WorkerRig } from '../e2e/worker-group.ts';
import type { JobRequest, JobResult } from './hayate-process.ts';
import { classifierTasks, type HeadTask, rewardTasks, sequenceLength, unevenPairs } from './head-tasks.ts';
import { architectures } from './random-case.ts';
import { hayateServer, peerServer, type Server } from './servers.ts';

const encoders = ['bert', 'distilbert', 'roberta', 'xlm-roberta'];
/** The decoders for which transformers has a classifier. SmolLM3 is the architecture that the guide adds. */
const decoders = [
  ...'gpt2 llama mistral ministral3 qwen2 qwen3 qwen3_moe qwen3_next qwen3_5_text qwen3_5'.split(' '),
  ...'gemma3 gemma3-vision phi3 glm4 gpt_oss smollm3'.split(' '),
];

/** `OPTIMIZER` of heads.py. */
const optimizer = { learningRate: 0.1, adamEpsilon: 1, maxGradNorm: 0, lrSchedulerType: 'constant' };

function assertClose(actual: Record<string, number>, expected: Record<string, number>): void {
  for (const [name, value] of Object.entries(expected))
    assert.ok(Math.abs(actual[name]! - value) < 5e-5, `${name} is ${actual[name]}, and not ${value}`);
}

describe('round trips of heads, compared with transformers, PEFT and TRL @long', function () {
  this.timeout(900_000);
  let root: string;
  let hayate: Server;
  let peer: Server;
  let folder: string;
  let count = 0;
  before(() => {
    root = mkdtempSync(join(tmpdir(), 'hayate-heads-'));
    hayate = hayateServer(root);
    peer = peerServer(root, 'heads.py');
  });
  beforeEach(() => mkdirSync((folder = join(root, `case-${count++}`))));
  after(async () => {
    await Promise.all([hayate.stop(), peer.stop()]);
    rmSync(root, { recursive: true });
  });

  const run = (title: string, request: Omit<JobRequest, 'folder' | 'name'>) =>
    hayate.call<JobResult>('job', { folder, name: `${basename(folder)}-${title}`, ...request });

  async function exported({ checkpoints }: JobResult): Promise<string> {
    await hayate.call('export', { args: [checkpoints, '--output', join(folder, 'exported')] });
    return join(folder, 'exported', basename(checkpoints));
  }

  /** Writes a model and the task's rows, and returns a job whose every step has all rows. */
  async function prepare(family: string, task: HeadTask, head: 'classifier' | 'languageModel') {
    const length = task.parameters['sequenceLength'] ?? sequenceLength;
    await peer.call('write_base', { folder, family, head, length, labels: task.outputs });
    const data = join(folder, 'data.jsonl');
    writeFileSync(data, task.rows.map((row) => JSON.stringify(row)).join('\n'));
    const model = join(folder, 'base');
    const parameters = { model, data, validationData: data, sequenceLength, ...optimizer, ...task.parameters };
    const program = { builtin: task.builtin, ...(family === 'smollm3' && { architecture: smolLm3 }) };
    const loaded = await loadProgram(program, '/');
    const context = { parameters: parseParameters(loaded, parameters) } as never;
    const { numSamples } = (await withScope(createScope(), () => loaded.data(context))) as IndexedDataset;
    if (decoders.includes(family) && task !== rewardTasks['rewards of chats'])
      assert.ok(numSamples < task.rows.length, 'the rows are not packed');
    return { program, parameters, globalBatchSize: numSamples, steps: 2 };
  }

  function trainPeer({ problemType, targets = null, parameters }: Omit<HeadTask, 'targets'> & { targets?: unknown }) {
    const request = { folder, problem_type: problemType, targets, center: parameters['centerRewardsCoefficient'] };
    return peer.call<Record<'initialLoss' | 'finalLoss', number>>('train', request);
  }

  async function checkPipeline(task: HeadTask, metrics: Record<string, number>, model: string, base?: string) {
    assertClose(metrics, task.metricsOf(await peer.call('scores', { export: model, inputs: task.inputs, base })));
  }

  async function checkWeights(model: string) {
    const error = await peer.call<number>('update_error', { folder, export: model });
    assert.ok(error < 1e-3, `the weights differ by ${error} of the largest update`);
  }

  const variants: Partial<WorkerGroupOptions>[] = [
    {},
    { sharding: 'Full', env: { ...engineEnvOf(process.env), HAYATE_ENGINE: 'xla' } },
    { microBatchSize: 1, sharding: 'Optimizer', env: { ...engineEnvOf(process.env), HAYATE_ENGINE: 'xla' } },
    { microBatchSize: 1 },
  ];

  for (const [number, family] of [...encoders, ...decoders].entries()) {
    const tasks = Object.entries({ ...classifierTasks, ...(decoders.includes(family) && rewardTasks) });
    for (const [title, task] of tasks)
      it(`${family}, ${title}: has the losses and gradients of the trainer, and the metrics of a pipeline`, async () => {
        const job = await run('whole', await prepare(family, task, 'classifier'));
        const { initialLoss, finalLoss } = job;
        assertClose({ initialLoss, finalLoss }, await trainPeer(task));
        await checkWeights(job.model!);
        await checkPipeline(task, job.metrics, job.model!);
      });

    const [title, task] = tasks[number % tasks.length]!;
    it(`${family}, ${title}: has the same on three ranks`, async () => {
      const job = await prepare(family, task, 'classifier');
      const rig = new WorkerRig();
      try {
        const { reports } = await complete(rig, {
          ...job,
          ...patience,
          ...variants[number % variants.length],
          worldSize: 3,
          // Each rank needs a sample. A batch with every sample twice has the same mean.
          globalBatchSize: job.globalBatchSize * Math.ceil(3 / job.globalBatchSize),
        });
        const { metrics } = reports[0]!.validation!;
        assertClose(metrics, { loss: (await trainPeer(task)).finalLoss });
        const model = join(rig.directory, reports[0]!.model!.replace(rig.directory, ''));
        await checkWeights(model);
        await checkPipeline(task, metrics, model);
      } finally {
        await rig.close();
      }
    });

    it(`${family}, ${title}: gives a language model a head with LoRA, which a later job evaluates`, async () => {
      const request = await prepare(family, task, 'languageModel');
      const job = await run('lora', { ...request, parameters: { ...request.parameters, lora: {} } });
      await checkPipeline(task, job.metrics, job.model!, request.parameters.model);
      await checkPipeline(task, job.metrics, await exported(job));
      const parameters = { ...request.parameters, model: `job:${basename(job.checkpoints)}` };
      assertClose((await run('evaluation', { ...request, parameters, steps: 0 })).metrics, job.metrics);
    });
  }

  const xla = { env: { ...engineEnvOf(process.env), HAYATE_ENGINE: 'xla' } };
  const packedJobs: [family: string, title: string, attempts: Partial<WorkerGroupOptions>[]][] = [
    ['distilbert', 'on one rank', [{ ...xla, worldSize: 1 }]],
    ['bert', 'on three ranks', [{ ...xla, worldSize: 3, sharding: 'None' }]],
    ['roberta', 'on three ranks with Full', [{ ...xla, worldSize: 3, sharding: 'Full' }]],
    [
      'xlm-roberta',
      'in micro-batches with Optimizer',
      [{ ...xla, worldSize: 2, sharding: 'Optimizer', microBatchSize: 8 }],
    ],
    [
      'roberta',
      'after a resume with fewer ranks',
      [
        { worldSize: 4, steps: 1 },
        { worldSize: 1, attempt: 2 },
      ],
    ],
  ];
  for (const [family, title, attempts] of packedJobs)
    it(`${family}, uneven pairs: has the same with packed passes ${title}`, async () => {
      const job = { ...(await prepare(family, unevenPairs, 'classifier')), ...patience };
      const rig = new WorkerRig();
      try {
        const results = await Array.fromAsync(attempts, (attempt) => complete(rig, { ...job, ...attempt }));
        for (const { workers } of results) assert.match(workers[0]!.output, /each pass packs rows/);
        const [report] = results.at(-1)!.reports;
        const { metrics } = report!.validation!;
        assertClose(metrics, { loss: (await trainPeer(unevenPairs)).finalLoss });
        const model = join(rig.directory, report!.model!.replace(rig.directory, ''));
        await checkWeights(model);
        await checkPipeline(unevenPairs, metrics, model);
      } finally {
        await rig.close();
      }
    });

  it('has the same after a job has resumed with fewer ranks', async () => {
    const task = rewardTasks['rewards of texts'];
    const job = { ...(await prepare('qwen3', task, 'classifier')), ...patience };
    const rig = new WorkerRig();
    try {
      await complete(rig, { ...job, worldSize: 2, steps: 1 });
      const { reports, workers } = await complete(rig, { ...job, worldSize: 1, attempt: 2 });
      assert.match(workers[0]!.output, /resum/i);
      assertClose(reports[0]!.validation!.metrics, { loss: (await trainPeer(task)).finalLoss });
    } finally {
      await rig.close();
    }
  });

  it('starts a reward model from the adapter of a language model, whatever that did to the output head', async () => {
    const task = rewardTasks['rewards of chats'];
    const request = await prepare('llama', task, 'languageModel');
    const chats = join(folder, 'chats.jsonl');
    writeFileSync(chats, task.inputs.map((messages) => JSON.stringify({ messages })).join('\n'));
    const base = request.parameters.model;
    const tables = [{ lora: { modulesToSave: ['embed_tokens', 'lm_head'] } }, { lora: {}, addedTokens: ['yes'] }];
    for (const [at, more] of tables.entries()) {
      const parameters = { model: base, data: chats, validationData: chats, prompts: [], learningRate: 0.03, ...more };
      const model = `job:${basename((await run(`chat-${at}`, { steps: 2, parameters })).checkpoints)}`;
      for (const lora of [{}, undefined]) {
        const job = await run(`reward-${at}-${lora ? 'lora' : 'whole'}`, {
          ...request,
          parameters: { ...request.parameters, model, lora },
        });
        await checkPipeline(task, job.metrics, await exported(job));
      }
    }
  });

  for (const family of [...encoders, 'vit', 'resnet', ...Object.keys(architectures)])
    for (const hasLora of family === 'resnet' ? [false] : [false, true])
      it(`${family}: exports its backbone as AutoModel${hasLora ? ', with LoRA' : ''}`, async () => {
        const length = 8;
        const base = join(folder, 'base');
        await peer.call('write_base', { folder, family, head: 'languageModel', length });
        await tf.setBackend('cpu');
        const [, ...shape] = (await fromPretrained(base)).build(tf, { head: 'none', sequenceLength: length })
          .outputs[0]!.shape;
        const outputs = shape.reduce((product: number, size) => product * size!, 1);
        const program = { module: join(import.meta.dirname, 'backbone-program.ts') };
        const request = {
          program,
          globalBatchSize: 1,
          steps: 2,
          parameters: { model: base, length, outputs, hasLora },
        };
        const job = await run('backbone', request);
        const lossOf = (model: string, more = {}) =>
          peer.call<number>('backbone_loss', { export: model, length, ...more });
        assert.ok(Math.abs(job.finalLoss - job.initialLoss) > 1e-4, 'the job has not trained');
        assertClose(
          { before: job.initialLoss, after: job.finalLoss },
          {
            before: await lossOf(base, { is_export: false }),
            after: await lossOf(job.model!, hasLora ? { base } : {}),
          },
        );
        const later = await run('later', { ...request, parameters: { ...request.parameters, model: job.model } });
        assertClose({ loss: later.initialLoss }, { loss: job.finalLoss });
      });
});
