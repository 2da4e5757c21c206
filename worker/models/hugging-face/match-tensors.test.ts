import assert from 'node:assert/strict';
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { safetensorsHeader } from '../../checkpoint/format.ts';
import { roundToHalves } from '../../engine/host-kernels.ts';
import { openEngine } from '../../engine/open.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { TrainingProgram } from '../../program/define.ts';
import { trainedModel, type WriteOptions, writeModel } from '../export/write-model.ts';
import type { BuildOptions } from './build-model.ts';
import { fromPretrained } from './from-pretrained.ts';
import { checkListedWeights } from './load-weights.ts';
import { fixture, start } from './testing/fine-tune.ts';
import { HubServer } from './testing/hub-server.ts';
import { openStateDict, type WeightsKind } from './weight-files.ts';

interface Stored {
  dtype: string;
  shape: readonly number[];
  bytes: Buffer;
}
type StateDict = Record<string, Stored>;

const bytesOf = (values: Float32Array | Uint16Array | BigInt64Array) => Buffer.from(values.buffer);
const floatsOf = ({ bytes }: Stored) => new Float32Array(new Uint8Array(bytes).buffer);

function filled(shape: readonly number[], value: number, dtype: 'F32' | 'BF16' = 'F32'): Stored {
  const values = new Float32Array(elementsOf(shape)).fill(value);
  return { dtype, shape, bytes: bytesOf(dtype === 'F32' ? values : roundToHalves(values, 'bfloat16')) };
}

/** Replaces one value of a tensor in float32. */
const withValue = (tensor: Stored, at: number, value: number) => ({
  ...tensor,
  bytes: bytesOf(floatsOf(tensor).with(at, value)),
});

async function read(folder: string, kind: WeightsKind = 'model'): Promise<StateDict> {
  const entries = await Array.fromAsync(await openStateDict({ name: folder }, kind), async (tensor) => {
    const bytes = Buffer.alloc(tensor.bytes);
    await tensor.readBytes(bytes, 0);
    return [tensor.name, { dtype: tensor.dtype, shape: tensor.shape, bytes }] as const;
  });
  return Object.fromEntries(entries);
}

function write(file: string, tensors: StateDict): void {
  const entries = Object.entries(tensors);
  const specs = entries.map(([name, { dtype, shape, bytes }]) => ({
    name,
    shape,
    storedType: dtype,
    storedBytes: bytes.length,
  }));
  writeFileSync(file, Buffer.concat([safetensorsHeader(specs, {}), ...entries.map(([, { bytes }]) => bytes)]));
}

const readJson = (folder: string, file: string) => JSON.parse(readFileSync(join(folder, file), 'utf8'));

describe('the tensors of a model, from its files to its export @integration', function () {
  this.timeout(120_000);
  let root: string;
  let count = 0;
  before(() => {
    root = mkdtempSync(join(tmpdir(), 'hayate-tensors-'));
  });
  after(() => rmSync(root, { recursive: true }));
  const newFolder = () => join(root, String(count++));
  const embedding = 'model.embed_tokens.weight';
  const norm = 'model.norm.weight';

  /** A copy of a fixture, with other tensors and settings. */
  async function changed(model: string, change: (tensors: StateDict) => StateDict, settings: object = {}) {
    const folder = newFolder();
    cpSync(fixture(model), folder, { recursive: true });
    write(join(folder, 'model.safetensors'), change(await read(folder)));
    writeFileSync(join(folder, 'config.json'), JSON.stringify({ ...readJson(folder, 'config.json'), ...settings }));
    return folder;
  }

  async function programOf(model: string, options: BuildOptions): Promise<TrainingProgram> {
    const { build } = await fromPretrained(model);
    return {
      model: (tf) => build(tf, { sequenceLength: 2, ...options }),
      loss: 'sparseSoftmaxCrossEntropy',
      optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
      data: () => ({ numSamples: 2, x: new Int32Array(4), y: new Int32Array(4) }),
    };
  }

  async function load(model: string, options: BuildOptions = { lora: {} }, more: Partial<TrainingProgram> = {}) {
    const loaded = await start({ ...(await programOf(model, options)), ...more }, await openEngine('wasm'));
    const exported = async (settings: WriteOptions = { merge: true }) => {
      const folder = newFolder();
      const trained = trainedModel(loaded.training.model, loaded.state);
      await writeModel(folder, trained, ['huggingface'], defaultStorage, settings);
      return folder;
    };
    return { ...loaded, exported };
  }

  const merged = async (model: string) => await read(await (await load(model)).exported());

  /** An adapter for `base` with these tensors beside its own. */
  async function adapterOf(base: string, tensors: StateDict, settings: object = {}): Promise<string> {
    const folder = await (await load(base, { lora: { rank: 1, alpha: 2 } })).exported({});
    const renamed = Object.entries(tensors).map(([name, tensor]) => [`base_model.model.${name}`, tensor]);
    const all = { ...(await read(folder, 'adapter')), ...Object.fromEntries(renamed) };
    write(join(folder, 'adapter_model.safetensors'), all);
    const config = { ...readJson(folder, 'adapter_config.json'), ...settings };
    writeFileSync(join(folder, 'adapter_config.json'), JSON.stringify(config));
    return folder;
  }

  async function onHub<T>(folder: string, use: (name: string, hub: HubServer) => Promise<T>): Promise<T> {
    const hub = new HubServer(folder);
    const { env } = process;
    process.env = { ...env, HF_ENDPOINT: await hub.listen(), HF_HUB_CACHE: newFolder() };
    try {
      return await use(`test/model-${count}`, hub);
    } finally {
      process.env = env;
      hub.close();
    }
  }

  for (const name of ['v_head.summary.weight', 'model.layers.0.extra.weight', 'embed_tokens.weight'])
    it(`refuses the tensor ${name}, which has no fate`, async () => {
      const folder = await changed('qwen2', (tensors) => ({ ...tensors, [name]: filled([1], 0) }));
      await assert.rejects(load(folder), new RegExp(`which also have ${name};`));
    });

  it('refuses integers, both as an unknown tensor and as a weight', async () => {
    const integers = { dtype: 'I64', shape: [8], bytes: bytesOf(new BigInt64Array(8)) };
    await assert.rejects(load(await changed('qwen2', (all) => ({ ...all, ids: integers }))), /also have ids;/);
    await assert.rejects(load(await changed('qwen2', (all) => ({ ...all, [norm]: integers }))), /weight \(I64 in the/);
  });

  it('takes a tensor from the last shard that has it, whatever the index says', async () => {
    const folder = newFolder();
    mkdirSync(folder);
    cpSync(fixture('qwen2/config.json'), join(folder, 'config.json'));
    write(join(folder, 'b.safetensors'), { [norm]: filled([8], 3) });
    write(join(folder, 'a.safetensors'), await read(fixture('qwen2')));
    const index = { weight_map: { other: 'b.safetensors', [norm]: 'a.safetensors' } };
    writeFileSync(join(folder, 'model.safetensors.index.json'), JSON.stringify(index));
    assert.deepEqual((await merged(folder))[norm], filled([8], 3));
  });

  it('names a shard that is missing', async () => {
    const folder = newFolder();
    mkdirSync(folder);
    cpSync(fixture('qwen2/config.json'), join(folder, 'config.json'));
    const index = { weight_map: { [norm]: 'a.safetensors' } };
    writeFileSync(join(folder, 'model.safetensors.index.json'), JSON.stringify(index));
    await assert.rejects(
      merged(folder),
      /a\.safetensors is missing, although model\.safetensors\.index\.json names it/,
    );
  });

  describe('with a tied head', () => {
    const untiedAt = (at: number) =>
      changed('qwen3', (all) => {
        const table = filled(all[embedding]!.shape, 0.5);
        return { ...all, [embedding]: table, 'lm_head.weight': withValue(table, at, 2) };
      });

    it('takes the embedding from the head, if only that is stored', async () => {
      const folder = await changed('qwen3', ({ [embedding]: table, ...all }) => ({ ...all, 'lm_head.weight': table! }));
      assert.deepEqual(await merged(folder), await read(fixture('qwen3')));
    });

    it('does not tie a head that differs in one value', async () => {
      const folder = await untiedAt(-1);
      const output = await (await load(folder)).exported();
      assert.deepEqual(await read(output), await read(folder));
      assert.equal(readJson(output, 'config.json').tie_word_embeddings, false);
    });

    it('decides from the last rows on the Hub, and compares the others when it loads them', async () => {
      const grown = (at: number) => {
        const table = filled([600, 8], 0.5);
        const tables = { [embedding]: table, 'lm_head.weight': withValue(table, at, 2) };
        return changed('qwen3', (all) => ({ ...all, ...tables }), { vocab_size: 600 });
      };
      await onHub(await grown(-1), async (name, hub) => {
        assert.equal((await fromPretrained(name)).config['tie_word_embeddings'], false);
        assert.deepEqual(hub.downloads, ['config.json']);
      });
      await onHub(await grown(0), (name) => assert.rejects(load(name), /values differ; set config: \{ tie_word/));
    });
  });

  it('refuses a model on the Hub from the headers of its files, which the cache keeps', async () => {
    const { training } = await load(fixture('qwen2'));
    await onHub(await changed('qwen2', (all) => ({ ...all, extra: filled([1], 0) })), async (name, hub) => {
      const info = { ...training.model.pretrained!, source: { name } };
      await assert.rejects(checkListedWeights(info, training.initializers), /which also have extra;/);
      const requests = hub.ranges.length;
      await assert.rejects(checkListedWeights(info, training.initializers), /which also have extra;/);
      assert.deepEqual([hub.downloads, hub.ranges.length], [[], requests]);
    });
  });

  it('exports each tensor in the dtype of its file, whatever config.json claims, also after a stage', async () => {
    // Every value of this vector is exact in bfloat16, so only the header tells that it is stored in float32.
    const folder = await changed('qwen3', (all) => ({ ...all, [norm]: filled([8], 1) }), { dtype: 'float16' });
    const stage = await (await load(folder, {})).exported({});
    for (const model of [folder, stage]) {
      const output = await (await load(model)).exported();
      assert.deepEqual(await read(output), await read(folder));
      assert.equal(readJson(output, 'config.json').dtype, 'bfloat16');
    }
  });

  it('copies the bytes of tensors that training does not use, also integers and infinities', async () => {
    const copied = {
      'mtp.position_ids': { dtype: 'I64', shape: [3], bytes: bytesOf(BigInt64Array.of(0n, 1n, 2n)) },
      'mtp.input_max': filled([], Infinity, 'BF16'),
    };
    const folder = await changed('qwen3_5_text', (all) => ({ ...all, ...copied }));
    const { exported, messages } = await load(folder);
    assert.deepEqual(await read(await exported()), await read(folder));
    assert.match(messages!.join(), /kept for the export: 2 tensors/);
    const inFloat16 = await read(await exported({ merge: true, dtype: 'float16' }));
    assert.deepEqual([inFloat16['mtp.input_max']!.dtype, inFloat16['mtp.position_ids']!.dtype], ['F16', 'I64']);
  });

  describe('with a value that is not finite', () => {
    for (const dtype of ['F32', 'BF16'] as const)
      it(`names the file and the tensor of the model, in ${dtype}`, async () => {
        const folder = await changed('qwen3', (all) => ({ ...all, [norm]: filled([8], Infinity, dtype) }));
        const message = `${folder}: ${norm} in model.safetensors has a value that is NaN or infinite;`;
        await assert.rejects(load(folder), (error: Error) => error.message.startsWith(message));
      });

    it('names those of the adapter, whether it is merged or continued', async () => {
      const name = 'model.layers.0.self_attn.q_proj.lora_A.weight';
      const folder = await adapterOf(fixture('qwen2'), { [name]: filled([1, 8], NaN) });
      for (const options of [{}, { lora: {} }])
        await assert.rejects(load(folder, options), /q_proj\.lora_A\.weight in adapter_model\.safetensors has a value/);
    });

    it('allows a selection bias that excludes an expert', async () => {
      const withBias = (value: number) =>
        changed('glm4_moe', (all) => {
          const [name, { shape }] = Object.entries(all).find(([key]) => key.endsWith('correction_bias'))!;
          return { ...all, [name]: withValue(filled(shape, 0), 0, value) };
        });
      await load(await withBias(-Infinity));
      await assert.rejects(load(await withBias(NaN)), /e_score_correction_bias in model\.safetensors/);
    });
  });

  describe('in an adapter', () => {
    it('has a frozen weight that the initial adapter has replaced, under the key of its wrapper', async () => {
      const name = 'model.layers.0.self_attn.v_proj.base_layer.bias';
      const bias = filled((await read(fixture('qwen2')))[name.replace('.base_layer', '')]!.shape, 3);
      const folder = await adapterOf(fixture('qwen2'), { [name]: bias, [norm]: filled([8], 5) });
      const exported = await read(await (await load(folder)).exported({}), 'adapter');
      assert.deepEqual(exported[`base_model.model.${name}`], bias);
      assert.deepEqual(exported[`base_model.model.${norm}`], filled([8], 5));
    });

    it('has a weight that the program has unfrozen', async () => {
      const { model } = await programOf(fixture('qwen2'), { lora: {} });
      const unfreezing: TrainingProgram['model'] = async (tf, parameters) => {
        const built = await model(tf, parameters);
        built.getLayer('model.norm').trainable = true;
        return built;
      };
      const { exported } = await load(fixture('qwen2'), {}, { model: unfreezing });
      assert.ok(`base_model.model.${norm}` in (await read(await exported({}), 'adapter')));
    });

    it('is merged if initialWeights has replaced the weights of its base model', async () => {
      const other = await load(await changed('qwen2', (all) => ({ ...all, [norm]: filled([8], 7) })));
      const file = join(newFolder(), 'model.safetensors');
      await writeModel(
        join(file, '..'),
        trainedModel(other.training.model, other.state),
        ['safetensors'],
        defaultStorage,
      );
      const { exported } = await load(fixture('qwen2'), { lora: {} }, { initialWeights: file });
      assert.deepEqual((await read(await exported({})))[norm], filled([8], 7));
    });

    it('keeps the matrices of a vision tower, and adds them to a merged export', async () => {
      const base = await read(fixture('gemma3-vision'));
      const [key, weight] = Object.entries(base).find(([name]) => /^vision_tower.*q_proj\.weight$/.test(name))!;
      const [outputs, inputs] = weight.shape as [number, number];
      const module = `model.${key.replace('.weight', '')}`;
      const matrices = {
        [`${module}.lora_A.weight`]: filled([1, inputs], 0.5),
        [`${module}.lora_B.weight`]: filled([outputs, 1], 4),
      };
      const first = await adapterOf(fixture('gemma3-vision'), matrices);
      const { exported } = await load(first);
      const second = await exported({});
      assert.deepEqual(await read(second, 'adapter'), await read(first, 'adapter'));
      assert.ok(readJson(second, 'adapter_config.json').target_modules.includes(key.replace('.weight', '')));

      const inFull = await load(second, {});
      rmSync(first, { recursive: true });
      // The update is alpha / rank × 4 × 0.5.
      const expected = floatsOf(weight).map((value) => value + 4);
      for (const output of [await exported(), await inFull.exported({})])
        assert.deepEqual(floatsOf((await read(output))[key]!), expected);
    });

    it('refuses the matrices of a module that the vision tower lacks', async () => {
      const folder = await adapterOf(fixture('gemma3-vision'), {
        'model.vision_tower.x.lora_A.weight': filled([1], 0),
      });
      await assert.rejects(load(folder), /weights that cannot be applied to the model: \S+vision_tower\.x\.lora_A/);
    });
  });
});
