import assert from 'node:assert/strict';
import { selectedGpu } from './selected-gpu.ts';

const gke = 'cloud.google.com/gke-accelerator';
const instanceType = 'node.kubernetes.io/instance-type';
const product = 'nvidia.com/gpu.product';
const karpenter = 'karpenter.k8s.aws/instance';

function select(spec: Record<string, unknown>, resourceName = 'nvidia.com/gpu') {
  const { gpu, isAssumed, assumption } = selectedGpu({ resourceName, template: { spec } });
  return { name: gpu.name, gib: Math.floor(gpu.memoryBytes / 2 ** 30), isAssumed, assumption };
}

const oneOf = (key: string, ...values: string[]) => ({ key, operator: 'In', values });

function required(...terms: object[][]) {
  const nodeSelectorTerms = terms.map((matchExpressions) => ({ matchExpressions }));
  return { affinity: { nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms } } } };
}

describe('the GPU that a job selects', () => {
  it('does not take a vGPU, a fraction or a replica for a whole GPU', () => {
    const parts = [
      { [product]: 'NVIDIA-L40S-12Q' },
      { [product]: 'NVIDIA-H100', 'nvidia.com/gpu.memory': '20480' },
      { [product]: 'NVIDIA-H100', 'nvidia.com/gpu.replicas': '4' },
      { [`${karpenter}-gpu-name`]: 'l4', [`${karpenter}-family`]: 'g6f' },
    ].map((nodeSelector) => select({ nodeSelector }));
    assert.deepEqual(
      parts.map(({ gib, isAssumed }) => [gib, isAssumed]),
      [
        [11, true],
        [19, true],
        [79, true],
        [22, true],
      ],
    );
  });

  const known: Record<string, Record<string, string>> = {
    [gke]: {
      'nvidia-tesla-a100': 'a100-40gb',
      'nvidia-a100-80gb': 'a100',
      'nvidia-l4': 'l4',
      'nvidia-h100-80gb': 'h100',
      'nvidia-h100-mega-80gb': 'h100',
      'nvidia-h200-141gb': 'h200',
      'nvidia-b200': 'b200',
      'nvidia-gb200': 'gb200',
    },
    [instanceType]: {
      'a2-highgpu-8g': 'a100-40gb',
      'a2-ultragpu-8g': 'a100',
      'a3-megagpu-8g': 'h100',
      'a3-ultragpu-8g': 'h200',
      'a4-highgpu-8g': 'b200',
      'a4x-highgpu-4g': 'gb200',
      'g2-standard-48': 'l4',
      'p4d.24xlarge': 'a100-40gb',
      'p4de.24xlarge': 'a100',
      'p5.48xlarge': 'h100',
      'ml.p5en.48xlarge': 'h200',
      'p6-b200.48xlarge': 'b200',
      'g6.12xlarge': 'l4',
      'g6e.12xlarge': 'l40s',
      Standard_ND96asr_v4: 'a100-40gb',
      Standard_ND96amsr_A100_v4: 'a100',
      Standard_NC24ads_A100_v4: 'a100-pcie',
      standard_nc40ads_h100_v5: 'h100-nvl',
      Standard_ND96isr_H100_v5: 'h100',
      Standard_ND96isr_H200_v5: 'h200',
      Standard_ND128isr_NDR_GB200_v6: 'gb200',
    },
    [product]: {
      'NVIDIA-A100-SXM4-40GB': 'a100-40gb',
      'NVIDIA-A100-PCIE-40GB': 'a100-pcie-40gb',
      'NVIDIA-A100-80GB-PCIe': 'a100-pcie',
      'NVIDIA-H100-80GB-HBM3': 'h100',
      'NVIDIA-H100-PCIe': 'h100-pcie',
      'NVIDIA-H200': 'h200',
      'NVIDIA-GH200-480GB': 'gh200',
      'NVIDIA-GeForce-RTX-4090': 'rtx4090',
    },
    [`${karpenter}-family`]: { p5e: 'h200' },
    [`${karpenter}-gpu-name`]: { h100: 'h100' },
    'eks.amazonaws.com/instance-gpu-name': { l40s: 'l40s' },
    'k8s.amazonaws.com/accelerator': { 'nvidia-l4': 'l4' },
    'karpenter.azure.com/sku-name': { Standard_NC80adis_H100_v5: 'h100-nvl' },
  };
  for (const [key, names] of Object.entries(known)) {
    it(`follows from ${key}, in a node selector or in node affinity`, () => {
      for (const [value, name] of Object.entries(names)) {
        for (const spec of [{ nodeSelector: { [key]: value } }, required([oneOf(key, value)])])
          assert.partialDeepStrictEqual(select(spec), { name, isAssumed: false }, value);
      }
    });
  }

  it('is an assumed H100 if no label names a model', () => {
    for (const nodeSelector of [{}, { accelerator: 'nvidia', 'nvidia.com/gpu.count': '8', zone: 'p5' }])
      assert.deepEqual(select({ nodeSelector }), { name: 'h100', gib: 79, isAssumed: true, assumption: undefined });
  });

  it('is narrowed down by other labels', () => {
    const a100 = { [`${karpenter}-gpu-name`]: 'a100' };
    for (const spec of [
      { nodeSelector: { ...a100, [`${karpenter}-gpu-memory`]: '81920' } },
      { nodeSelector: a100, ...required([{ key: `${karpenter}-gpu-memory`, operator: 'Gt', values: ['50000'] }]) },
      { nodeSelector: a100, ...required([oneOf(instanceType, 'p4de.24xlarge', 'g6.xlarge')]) },
    ])
      assert.partialDeepStrictEqual(select(spec), { name: 'a100', isAssumed: false });
  });

  const labelled = (nodeSelector: object) => ({ nodeSelector });
  for (const [what, spec, name, gib, assumption] of [
    ['an A100 without a size', labelled({ [`${karpenter}-gpu-name`]: 'a100' }), 'a100-40gb', 39, /smallest of/],
    ["Azure's A100", labelled({ 'karpenter.azure.com/sku-gpu-name': 'A100' }), 'a100-40gb', 39, /smallest of/],
    ["Azure's H100", labelled({ 'karpenter.azure.com/sku-gpu-name': 'H100' }), 'h100', 79, /H100-NVL/],
    ['several values', required([oneOf(gke, 'nvidia-b200', 'nvidia-l4')]), 'l4', 22, /smallest of .*L4, B200/],
    ['several terms', required([oneOf(gke, 'nvidia-b200')], [oneOf(product, 'NVIDIA-L40S')]), 'l40s', 44, /smallest/],
    ['a term for any GPU', required([oneOf(gke, 'nvidia-b200')], [oneOf('pool', 'a')]), 'b200', 178, /any GPU/],
    ['an unknown GPU', labelled({ [gke]: 'nvidia-tesla-t4' }), 'h100', 79, /no figures for nvidia-tesla-t4/],
    ['an unknown instance', labelled({ [instanceType]: 'g6f.xlarge' }), 'h100', 79, /no figures for g6f\.xlarge/],
    ['an unknown among known', required([oneOf(product, 'NVIDIA-A10G', 'NVIDIA-L4')]), 'l4', 22, /for NVIDIA-A10G/],
    ['only the memory', labelled({ 'nvidia.com/gpu.memory': '15360' }), 'h100', 14, /14\.\d GiB/],
    ['a MIG product', labelled({ [product]: 'A100-SXM4-40GB-MIG-1g.5gb-SHARED' }), 'a100-40gb', 4, /MIG .*shared/],
    [
      "GKE's MIG partition",
      labelled({ [gke]: 'nvidia-h100-80gb', 'cloud.google.com/gke-gpu-partition-size': '3g.40gb' }),
      'h100',
      37,
      /MIG/,
    ],
    ['a shared product', labelled({ [product]: 'NVIDIA-GeForce-RTX-4090-SHARED' }), 'rtx4090', 23, /shared/],
    [
      "GKE's time-sharing",
      labelled({ [gke]: 'nvidia-l4', 'cloud.google.com/gke-gpu-sharing-strategy': 'time-sharing' }),
      'l4',
      22,
      /shared/,
    ],
  ] as const) {
    it(`says what it assumes for ${what}`, () => {
      const selected = select(spec);
      assert.partialDeepStrictEqual(selected, { name, gib, isAssumed: true });
      assert.match(selected.assumption ?? '', assumption);
    });
  }

  it('has the memory of the MIG instance that the job requests', () => {
    assert.partialDeepStrictEqual(select({}, 'nvidia.com/mig-1g.10gb'), { gib: 9, isAssumed: true });
  });

  it('is not one that the job only prefers or excludes', () => {
    const preference = { matchExpressions: [oneOf(gke, 'nvidia-b200')] };
    const nodeAffinity = { preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 1, preference }] };
    const excluding = required([{ key: gke, operator: 'NotIn', values: ['nvidia-b200'] }]);
    for (const spec of [{ affinity: { nodeAffinity } }, excluding])
      assert.partialDeepStrictEqual(select(spec), { name: 'h100', isAssumed: true });
  });
});
