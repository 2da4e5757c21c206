import assert from 'node:assert/strict';
import { CommandError } from './command-error.ts';
import { offerGpus, requireGpus } from './gpus.ts';
import { readManifests } from './manifest.ts';

const job = (name: string, replicas: number, resourceName: string) => `apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata: { name: ${name} }
spec:
  workers: { replicas: ${replicas}, resourceName: '${resourceName}' }
  training: { program: { builtin: mnist }, globalBatchSize: 64, steps: 10 }
`;

/** The error message for these jobs on a machine with `gpus`, or undefined if they fit. */
function errorFor(gpus: readonly string[], ...texts: string[]): string | undefined {
  const files = texts.map((text, i) => ({ path: `${i}.yaml`, text }));
  const { jobs, problems } = readManifests(files, () => true);
  assert.deepEqual(problems, []);
  try {
    requireGpus(jobs, gpus);
    return undefined;
  } catch (error) {
    assert.ok(error instanceof CommandError);
    assert.equal(error.exitCode, 1);
    return error.message;
  }
}

describe('requireGpus', () => {
  it('accepts jobs that request at most the available GPUs', () => {
    assert.equal(errorFor([], job('a', 4, '')), undefined);
    assert.equal(errorFor(['x', 'y'], job('a', 2, 'nvidia.com/gpu'), job('b', 1, 'nvidia.com/gpu')), undefined);
  });

  it('rejects resource claims unless resourceName requests the GPUs', () => {
    const template = '{ spec: { containers: [{ name: worker, resources: { claims: [{ name: gpu }] } }] } }';
    const claiming = (resourceName: string) =>
      job('a', 1, resourceName).replace('replicas', `template: ${template}, replicas`);
    assert.match(errorFor(['x'], claiming('')) ?? '', /resource claims, which need a cluster/);
    assert.equal(errorFor(['x'], claiming('nvidia.com/gpu')), undefined);
  });

  it('says how many are missing, and what to do', () => {
    assert.equal(
      errorFor(['x'], job('a', 4, 'nvidia.com/gpu')),
      "0.yaml: a needs 4 nvidia.com/gpu, one for each worker; this machine has 1: 3 missing; set workers.replicas to 1, or set workers.resourceName to '' to train on the CPU, or set HAYATE_SHARE_GPU=1 to share GPUs between ranks, which is slow (npx hayate doctor lists the detected GPUs)",
    );
  });

  it('counts a GPU for each process of a worker', () => {
    const text = job('a', 2, 'nvidia.com/gpu').replace('replicas: 2', 'replicas: 2, processesPerWorker: 4');
    assert.equal(errorFor(['0', '1', '2', '3', '4', '5', '6', '7'], text), undefined);
    assert.match(
      errorFor(['x', 'y', 'z'], text) ?? '',
      /a needs 8 nvidia\.com\/gpu, one for each process; this machine has 3: 5 missing; set workers\.replicas to 3 and workers\.processesPerWorker to 1, or/,
    );
  });

  it('counts GPUs that are requested only in container limits', () => {
    const limits = job('a', 2, '').replace("''", "'', template: { spec: { containers: [CONTAINER] } }");
    const text = limits.replace('CONTAINER', "{ name: w, resources: { limits: { nvidia.com/gpu: '1' } } }");
    assert.match(
      errorFor([], text) ?? '',
      /a needs 2 nvidia\.com\/gpu.* remove nvidia\.com\/gpu from the container's limits/,
    );
  });

  it('reports every job that does not fit, and supports only NVIDIA GPUs', () => {
    const message = errorFor(['x'], job('a', 2, 'nvidia.com/gpu'), job('b', 1, 'amd.com/gpu'), job('c', 1, ''));
    assert.match(
      message ?? '',
      /^0\.yaml: a needs 2 .* 1 missing;.*\n1\.yaml: b needs 1 amd\.com\/gpu, for its worker; .*none: 1 missing; set workers\.resourceName/,
    );
    assert.doesNotMatch(message ?? '', /: c needs/);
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

  it('offers each GPU once by default', () => {
    assert.deepEqual(offered('nvidia.com/gpu', 4, { A: 'b' }), { gpus: ['a', 'b'], environment: { A: 'b' } });
  });

  it('shares GPUs and splits their memory between ranks with HAYATE_SHARE_GPU', () => {
    const { gpus, environment } = offered('nvidia.com/gpu', 4, { HAYATE_SHARE_GPU: '1', NCCL_MAX_CTAS: '4' });
    assert.deepEqual(gpus, ['a', 'b', 'a', 'b']);
    assert.deepEqual(environment, {
      HAYATE_SHARE_GPU: '1',
      HAYATE_GPU_MEMORY_LIMIT_MIB: '4000',
      NCCL_MULTI_RANK_GPU_ENABLE: '1',
      NCCL_MAX_CTAS: '4',
    });
  });

  it('does not share GPUs if there are enough or none is requested', () => {
    const env = { HAYATE_SHARE_GPU: '1' };
    for (const plain of [offered('nvidia.com/gpu', 2, env), offered('', 8, env)]) {
      assert.deepEqual(plain, { gpus: ['a', 'b'], environment: env });
    }
  });
});
