import type { SourceTensor } from './source-tensor.ts';

const pytorchNames: Readonly<Record<string, string>> = {
  kernel: 'weight',
  depthwise_kernel: 'weight',
  embeddings: 'weight',
  gamma: 'weight',
  beta: 'bias',
  bias: 'bias',
  moving_mean: 'running_mean',
  moving_variance: 'running_var',
};

/**
 * Looks up a weight in a PyTorch state dict and converts its axis order. For example, `layer1.0.conv1/kernel` is read
 * from `layer1.0.conv1.weight`. Returns undefined if it is missing.
 * @param shape the weight's shape in the model
 */
export function pytorchWeight(
  name: string,
  shape: readonly number[],
  file: ReadonlyMap<string, SourceTensor>,
): SourceTensor | undefined {
  const slash = name.lastIndexOf('/');
  const layer = name.slice(0, slash);
  const weightName = name.slice(slash + 1);
  const weight = file.get(`${layer}.${pytorchNames[weightName]}`);
  // If the PyTorch name is missing, try the tf.layers name, and use that tensor without transposing it. Early BERT
  // files have `gamma` and `beta`, and Flax files have `kernel`.
  if (weight === undefined) return file.get(`${layer}.${weightName}`);
  return weightName.endsWith('kernel') && !isConv1D(layer, file) ? transposeKernel(weightName, shape, weight) : weight;
}

/**
 * Converts PyTorch RNN and LSTM weights: `lstm.weight_ih_l0` becomes `lstm/kernel`, a module's second layer becomes
 * `lstm_l1/kernel`, and the reverse direction becomes `lstm/kernel_2`. GRU weights are not converted, because
 * TensorFlow.js implements a different GRU variant.
 */
export function withRecurrentKernels(file: readonly SourceTensor[]): SourceTensor[] {
  const byName = new Map(file.map((tensor) => [tensor.name, tensor]));
  const replaced = new Map<string, SourceTensor[]>();
  for (const { name, shape } of file) {
    const [, module, suffix = '', layer = '0', reverse] = /^(.+)\.weight_hh(_l(\d+)(_reverse)?)?$/.exec(name) ?? [];
    const gates = (shape[0] ?? 0) / (shape[1] ?? 0);
    if (module === undefined || byName.has(`${module}.weight_hr${suffix}`) || (gates !== 1 && gates !== 4)) continue;
    const found = (weightName: string) => byName.get(`${module}.${weightName}${suffix}`);
    const as = (weightName: string) =>
      `${module}${layer === '0' ? '' : `_l${layer}`}/${weightName}${reverse ? '_2' : ''}`;
    const kernels = [found('weight_ih'), found('weight_hh')].map(
      (tensor, at) =>
        tensor && { ...transposeKernel('kernel', [], tensor), name: as(at === 0 ? 'kernel' : 'recurrent_kernel') },
    );
    // PyTorch has two bias vectors where tf.layers has one, so add the two vectors.
    const one = found('bias_ih');
    const other = found('bias_hh');
    const sum = one && { ...one, name: as('bias'), addend: other };
    replaced.set(
      `${module}${suffix}`,
      [...kernels, sum].flatMap((tensor) =>
        tensor ? { ...tensor, ...(gates === 4 && { hasSigmoidGates: true }) } : [],
      ),
    );
  }
  const partOf = (name: string) => name.replace(/\.(weight|bias)_[ih]h(?=(_l\d+(_reverse)?)?$)/, '');
  return [...file.filter(({ name }) => !replaced.has(partOf(name))), ...[...replaced.values()].flat()];
}

/**
 * Whether a linear layer is a GPT-2 Conv1D, whose weight is already [inputs, outputs]. The bias length shows which axis
 * holds the outputs. A square weight is ambiguous, and is treated as a Conv1D only if the file has a non-square Conv1D.
 */
function isConv1D(layer: string, file: ReadonlyMap<string, SourceTensor>): boolean {
  const sizes = (name: string) => {
    const { shape = [] } = file.get(`${name}.weight`) ?? {};
    const [inputs, outputs] = shape;
    return { inputs, outputs, fits: shape.length === 2 && file.get(`${name}.bias`)?.shape[0] === outputs };
  };
  const isCertain = (name: string) => sizes(name).fits && sizes(name).inputs !== sizes(name).outputs;
  return sizes(layer).fits && [...file.keys()].some((name) => isCertain(name.replace(/\.weight$/, '')));
}

/** Transposes a PyTorch kernel to the TensorFlow axis order. */
function transposeKernel(weightName: string, shape: readonly number[], found: SourceTensor): SourceTensor {
  const [outputs = 1, inputs = 1, ...window] = found.shape;
  const transposed = { outputs, inputs };
  if (weightName === 'kernel') return { ...found, transposed, shape: [...window, inputs, outputs] };
  // For a depthwise kernel, also split the output axis into [input channels, multiplier]. This moves no data.
  const multiplier = shape.at(-1) ?? 1;
  return { ...found, transposed, shape: [...window, (inputs * outputs) / multiplier, multiplier] };
}
