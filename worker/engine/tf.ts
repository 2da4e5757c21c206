/// <reference types="@tensorflow/tfjs-core/dist/public/chained_ops/register_all_chained_ops.d.ts" preserve="true" />
import * as core from '@tensorflow/tfjs-core';
import * as layers from '@tensorflow/tfjs-layers';
import { chainOps } from './tfjs/chained-ops.ts';
import { checkedLayers } from './tfjs/checked-layers.ts';
import '../layers/register.ts';
import { loadLayersModel } from './tfjs/model-files.ts';
import { patchLayers } from './tfjs/patched-layers.ts';
import { patchedOps } from './tfjs/patched-ops.ts';

chainOps();
patchLayers();

/** The `tf` passed to training programs: ops, `tf.sequential`, `tf.model`, `tf.input` and `tf.layers`. */
export const tf: Tf = { ...core, ...layers, ...patchedOps, layers: checkedLayers, loadLayersModel };
export type Tf = Omit<typeof core, keyof typeof layers> & typeof layers;
export type Tensor = core.Tensor;
export type SymbolicTensor = layers.SymbolicTensor;
export type Variable = core.Variable;
export type TensorInfo = core.TensorInfo;
export type LayersModel = layers.LayersModel;
