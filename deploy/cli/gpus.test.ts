import assert from 'node:assert/strict';
import { offerGpus, refuseMissingGpus } from './gpus.ts';
import { readManifests } from './manifest.ts';
import { CommandProblem } from './problem.ts';

const job = (name: string, replicas: number, resourceName: string) => `apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata: { name: ${name} }
spec:
  workers: { replicas: ${replicas}, resourceName: '${resourceName}' }
  training: { program: { builtin: mnist }, globalBatchSize: 64, steps: 10 }
`;

/** The sentence with which jobs are refused on a machine with `gpus`; undefined where they are not. */
function refusal(gpus: readonly string[], ...texts: string[]): string | undefined {
  const files = texts.map((text, i) => ({ path: `${i}.yaml`, text }));
  const { jobs, problems } = readManifests(files, () => true);
  assert.deepEqual(problems, []);
  try {
    refuseMissingGpus(jobs, gpus);
    return undefined;
  } catch (error) {
    assert.ok(error instanceof CommandProblem);
    assert.equal(error.exitCode, 1);
    return error.message;
  }
}

describe('refuseMissingGpus', () => {
  it('lets jobs be that ask for no GPU, or for no more than there are', () => {
    assert.equal(refusal([], job('a', 4, '')), undefined);
    assert.equal(refusal(['x', 'y'], job('a', 2, 'nvidia.com/gpu'), job('b', 1, 'nvidia.com/gpu')), undefined);
  });

  it('says how many are missing, and what to do', () => {
    assert.equal(
      refusal(['x'], job('a', 4, 'nvidia.com/gpu')),
      "0.yaml: a needs 4 nvidia.com/gpu, one for each worker; this machine has 1: 3 missing; set workers.replicas to 1, or set workers.resourceName to '' to compute on the CPU, or try it out with HAYATE_SHARE_GPU=1: its ranks then share the GPUs, which is slow (npx hayate native doctor says what was found)",
    );
  });

  it('counts a GPU for each process of a worker', () => {
    const text = job('a', 2, 'nvidia.com/gpu').replace('replicas: 2', 'replicas: 2, processesPerWorker: 4');
    assert.equal(refusal(['0', '1', '2', '3', '4', '5', '6', '7'], text), undefined);
    assert.match(
      refusal(['x', 'y', 'z'], text) ?? '',
      /a needs 8 nvidia\.com\/gpu, one for each process; this machine has 3: 5 missing; set workers\.replicas to 3 and workers\.processesPerWorker to 1, or/,
    );
  });

  it('counts GPUs that only the limits of a container ask for', () => {
    const limits = job('a', 2, '').replace("''", "'', template: { spec: { containers: [CONTAINER] } }");
    const text = limits.replace('CONTAINER', "{ name: w, resources: { limits: { nvidia.com/gpu: '1' } } }");
    assert.match(
      refusal([], text) ?? '',
      /a needs 2 nvidia\.com\/gpu.* remove nvidia\.com\/gpu from the container's limits/,
    );
  });

  it('names every job for which there are not enough, and knows no other resource than NVIDIA GPUs', () => {
    const told = refusal(['x'], job('a', 2, 'nvidia.com/gpu'), job('b', 1, 'amd.com/gpu'), job('c', 1, ''));
    assert.match(
      told ?? '',
      /^0\.yaml: a needs 2 .* 1 missing;.*\n1\.yaml: b needs 1 amd\.com\/gpu, for its worker; .*none: 1 missing; set workers\.resourceName/,
    );
    assert.doesNotMatch(told ?? '', /: c needs/);
  });
});

describe('offerGpus', () => {
  const devices = ['a', 'b'].map((name) => ({
    name,
    gpu: { uuid: name, name: 'card', driver: '580.1', memoryMiB: 10_000, computeCapability: 9 },
  }));
  const offered = (resourceName: string, replicas: number, env: NodeJS.ProcessEnv) => {
    const { jobs } = readManifests([{ path: 'job.yaml', text: job('a', replicas, resourceName) }], () => true);
    return offerGpus(jobs, devices, env);
  };

  it('offers every GPU once, whatever is asked for', () => {
    assert.deepEqual(offered('nvidia.com/gpu', 4, { A: 'b' }), { gpus: ['a', 'b'], environment: { A: 'b' } });
  });

  it('offers them as often as ranks have to share them where that is wished, with a part of the memory for each', () => {
    const { gpus, environment } = offered('nvidia.com/gpu', 4, { HAYATE_SHARE_GPU: '1', NCCL_MAX_CTAS: '4' });
    assert.deepEqual(gpus, ['a', 'b', 'a', 'b']);
    assert.deepEqual(environment, {
      HAYATE_SHARE_GPU: '1',
      HAYATE_GPU_MEMORY_LIMIT_MIB: '4000',
      NCCL_MULTI_RANK_GPU_ENABLE: '1',
      NCCL_MAX_CTAS: '4',
    });
  });

  it('changes nothing where there are enough of them, or none is asked for', () => {
    const env = { HAYATE_SHARE_GPU: '1' };
    for (const plain of [offered('nvidia.com/gpu', 2, env), offered('', 8, env)]) {
      assert.deepEqual(plain, { gpus: ['a', 'b'], environment: env });
    }
  });
});
