import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import path from 'node:path';
import { parse } from 'yaml';
import { podResourcesOf } from '../../crds/pod-resources.ts';
import { trainingJobSpec } from '../../crds/trainingjob.ts';
import { updateSeconds } from '../../worker/compile/budget/estimate.ts';
import { buildOptionsOf, hostBytes, planTraining } from '../../worker/compile/build.ts';
import { estimatedTarget, memoryOptionsOf } from '../../worker/compile/plan-target.ts';
import { timeOfUpdate } from '../../worker/compile/update-operations.ts';
import { gpuModelOf } from '../../worker/engine/gpu-models.ts';
import { allowMissingWeights } from '../../worker/hugging-face/from-pretrained.ts';
import { loadBuiltin } from '../../worker/program/load.ts';
import { parseParameters } from '../../worker/program/parameters.ts';

const root = path.resolve(import.meta.dirname, '../..');

describe("README's job on 32 H100 @integration", function () {
  this.timeout(600_000);
  before(() => allowMissingWeights());
  // Later test files run in the same thread.
  after(() => allowMissingWeights(false));

  /** Its sharding, and the seconds per update at 25 Gbit/s. Asserts that a pod's request for 128Gi is enough. */
  async function plan(more: object) {
    const manifest = readFileSync(path.join(root, 'deploy/examples/gpu/chat-8b.yaml'), 'utf8');
    const spec = trainingJobSpec.parse((parse(manifest) as { spec: unknown }).spec);
    const program = await loadBuiltin('causal-lm');
    const files = { model: path.join(root, 'test/gpu/qwen3-8b'), data: '/absent.jsonl' };
    const parameters = parseParameters(program, { ...spec.training.parameters, ...files, ...more });
    const options = buildOptionsOf({ ...spec, pod: podResourcesOf(spec) }, { worldSize: 32, ranksPerPod: 8 });
    const target = estimatedTarget({ device: 'gpu', precision: 'bfloat16' }, true, gpuModelOf('NVIDIA H100'));
    const memory = memoryOptionsOf(spec.memory, target, options.ranks);
    const planned = await planTraining({ ...options, ...memory, program, parameters }, target);
    const { update, machine } = planned;
    const podGiB = (8 * hostBytes(planned, 32)) / 2 ** 30;
    assert.ok(podGiB < 128, `${podGiB} GiB of host memory`);
    return { ...update, seconds: updateSeconds(timeOfUpdate([{ weight: 1, update }], machine)) };
  }

  it('crosses the network once per update', async () => {
    const { sharding, seconds } = await plan({});
    // Three quarters of 4 bytes per gradient and 2 per weight leave each node.
    const linkSeconds = (0.75 * 6 * 8.19e9 * 8) / 25e9;
    assert.match(sharding, /^(Optimizer|Hybrid)$/);
    assert.ok(seconds > linkSeconds && seconds < 1.05 * linkSeconds, `${seconds} s`);
  });

  it('keeps its frozen weights off the network with LoRA', async () => {
    const { sharding, seconds } = await plan({ lora: { rank: 16, targetModules: 'all-linear' } });
    // Gathering them once would take 3.9 s.
    assert.equal(sharding, 'Hybrid');
    assert.ok(seconds < 1.5, `${seconds} s`);
  });
});
