import { resolve } from 'node:path';
import { isS3Url } from '@hayate/crds/checkpoint.ts';
import type { loadModel } from '@hayate/worker/inspect/model.ts';
import type { CommandOf } from '../command.ts';

type Model = Awaited<ReturnType<typeof loadModel>>['model'];
type OnnxExport = Awaited<ReturnType<typeof translateModel>>;

/** Only this format needs TensorFlow.js, which takes long to load. */
export async function translateModel(model: Model, { program, parameters = {} }: CommandOf<'export'>, cwd: string) {
  const { translateToOnnx } = await import('@hayate/worker/inspect/onnx.ts');
  return await translateToOnnx(model, program === undefined ? undefined : { file: resolve(cwd, program), parameters });
}

/** Says how to run an export in `folder`, with Python that runs as it is. */
export function onnxAdvice({ inputs, fixedBatchSize }: OnnxExport, model: Model, folder: string): string[] {
  const file = isS3Url(folder) ? 'model.onnx' : `${folder}/model.onnx`;
  const feeds = inputs.map(({ name, dtype, shape = [] }) => {
    const sizes = shape.map((size) => (typeof size === 'number' ? size : 1));
    return `${JSON.stringify(name)}: np.zeros([${sizes.join(', ')}], "${dtype}")`;
  });
  const { preprocessing, dataset } = model.layers.metadata ?? {};
  const notes = [
    fixedBatchSize !== undefined &&
      `The model depends on its batch size, so the file takes only batches of ${fixedBatchSize}.`,
    preprocessing && 'Give it images as (pixel / 255 - mean) / std, with the values in its metadata "preprocessing".',
    dataset?.['csv'] !== undefined &&
      'Encode each row as its metadata "dataset" says under "csv". The outputs need no scaling.',
  ];
  return [
    ...notes.filter((note) => typeof note === 'string'),
    `To run it in Python, after pip install onnxruntime${isS3Url(folder) ? ' and a download of that folder' : ''}:`,
    '',
    'import numpy as np, onnxruntime',
    `session = onnxruntime.InferenceSession(${JSON.stringify(file)})`,
    `print(session.run(None, {${feeds.join(', ')}}))`,
  ];
}
