import { type LayersModel, tf } from '../../../engine/tf.ts';
import { GraphError } from '../../../errors/graph-error.ts';
import { withClassesOf } from '../../../graph/export-check.ts';
import type { Layer } from '../../../graph/layers.ts';
import type { SavedModel } from '../../../graph/saved-model.ts';
import { type Session, withSession } from '../../../graph/session.ts';
import type { TrainingProgram } from '../../../program/define.ts';
import type { ModelFile, TrainedModel } from '../../files/layers-format.ts';
import { onnxFiles } from './encode.ts';
import { withFreeBatch } from './free-batch.ts';
import type { OnnxModel, ValueInfo } from './graph.ts';
import { savedOrigins, traceInference } from './trace.ts';
import { translate } from './translate.ts';

export interface OnnxExport {
  files: ModelFile[];
  inputs: readonly ValueInfo[];
  /** Set if the model works with this batch size only. */
  fixedBatchSize: number | undefined;
}

/**
 * The sizes are above 16, from where the trace records a tensor of equal values as a Fill of its shape. If a size
 * happens to equal one of the model's, the traces may differ, so there is a second try.
 */
const tracedBatchSizes = [
  [17, 19, 23],
  [29, 31, 37],
] as const;

/**
 * Translates the inference of a trained model to ONNX.
 * @param customLayers a layer of each class that the model's program defines
 * @param maxBytes the largest model without external data
 * @throws GraphError if the model cannot be loaded or translated
 */
export async function onnxFormat(
  trained: TrainedModel,
  customLayers: readonly Layer[] = [],
  maxBytes?: number,
): Promise<OnnxExport> {
  const { layers: saved, tensors, history, identity } = trained;
  if (saved.pretrained !== undefined) {
    const advice =
      'export it with --merge, and convert that folder with Optimum: optimum-cli export onnx --model FOLDER OUTPUT';
    throw new GraphError('unsupported', `Hayate does not write Hugging Face models as ONNX; ${advice}`);
  }
  using _classes = withClassesOf(customLayers);
  const program = { model: () => loadTopology(saved) } as unknown as TrainingProgram;
  const request = { program, parameters: {}, batchSize: 1, seed: 0, largeWeights: 'deferred' } as const;
  const trainedBatchSize = identity?.schedule.batchSize ?? 1;
  const { model, fixedBatchSize } = await withSession(request, (session) =>
    translateModel(session, saved, trainedBatchSize),
  );
  const { inputs } = model.graph;
  const described = { ...saved.metadata };
  // A program calls its only input `x`, but the file's reader knows only the name of the model's input.
  const onlyPreprocessing = inputs.length === 1 ? described.preprocessing?.['x'] : undefined;
  if (onlyPreprocessing !== undefined) described.preprocessing = { [inputs[0]!.name]: onlyPreprocessing };
  const metadata = Object.fromEntries(Object.entries(described).map(([key, value]) => [key, JSON.stringify(value)]));
  const files = onnxFiles(model, { name: history?.job ?? 'model', metadata, tensors, maxBytes });
  return { files, inputs, fixedBatchSize };
}

async function loadTopology({ topology }: SavedModel): Promise<LayersModel> {
  try {
    return await tf.loadLayersModel(
      tf.io.fromMemory({ modelTopology: JSON.parse(JSON.stringify(topology)) as object }),
    );
  } catch (cause) {
    const [, kind, name] = /^Unknown (\w+): (\S+)\./.exec((cause as Error).message) ?? [];
    if (name === undefined) throw cause;
    const advice = "--program must name the job's program, which defines it";
    throw new GraphError('unsupported', `the model has the ${kind} ${name}, which is not built in; ${advice}`, {
      cause,
    });
  }
}

function translateModel(session: Session, saved: SavedModel, trainedBatchSize: number) {
  const origins = savedOrigins(session, saved);
  const translateAt = (batchSize: number): OnnxModel => translate(traceInference(session, origins, saved, batchSize));
  for (const [first, second, third] of tracedBatchSizes) {
    try {
      const model = withFreeBatch(
        [translateAt(first), translateAt(second), translateAt(third)],
        [first, second, third],
      );
      if (model !== undefined) return { model, fixedBatchSize: undefined };
    } catch (error) {
      // A model that is written for one batch size fails at the others. Any other failure recurs below.
      if (!(error instanceof GraphError) || error.code !== 'modelFailed') throw error;
    }
  }
  return { model: translateAt(trainedBatchSize), fixedBatchSize: trainedBatchSize };
}
