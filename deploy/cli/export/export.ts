import { join, resolve } from 'node:path';
import { KubeClient } from '@hayate/operator/kube/client.ts';
import { systemClock } from '@hayate/operator/kube/clock.ts';
import { ApiError } from '@hayate/operator/kube/errors.ts';
import { ExecError } from '@hayate/operator/kube/exec.ts';
import { exportModel, loadModel } from '@hayate/worker/inspect/model.ts';
import { type CommandOf, defaultDirectory } from '../command.ts';
import { count, shownPath } from '../format.ts';
import type { Terminal } from '../output.ts';
import { CommandProblem } from '../problem.ts';
import { accessOf } from '../submit/access.ts';
import { findCheckpoints, newestRunOf, type WantedCheckpoint } from './find.ts';
import { downloadCheckpoint } from './from-cluster.ts';

/** Whose models; a run, a folder of checkpoints or a checkpoint on this machine, or a job. */
type Source = Pick<CommandOf<'export'>, 'source' | 'context' | 'namespace'>;

type Env = Readonly<Record<string, string | undefined>>;

/** Writes the trained models of a run on this machine, or of a job of a cluster. @returns the exit status */
export async function exportModels(request: CommandOf<'export'>, terminal: Terminal, env: Env): Promise<number> {
  const wanted = request.best ? 'best' : request.step;
  for await (const { job, step, model } of modelsOf(request, wanted, terminal, env)) {
    const folder = join(resolve(terminal.cwd, request.output), job);
    await exportModel(folder, model, request.format);
    const weights = count(model.layers.weights.length, 'weight');
    terminal.write(`${job}: ${weights} after ${count(step, 'step')}, in ${shownPath(folder, terminal.cwd)}\n`);
  }
  return 0;
}

/** The models of a run on this machine, or of a job of a cluster. */
export async function* modelsOf(request: Source, step: WantedCheckpoint, terminal: Terminal, env: Env) {
  const { source, context, namespace } = request;
  const isNamed = !/[./]/.test(source); // else it is a path: names of jobs have neither
  const isOnCluster = context !== undefined || namespace !== undefined;
  const place = isNamed && !isOnCluster ? newestRunOf(source, join(terminal.cwd, defaultDirectory)) : source;
  if (isNamed && (isOnCluster || place === undefined)) {
    yield { job: source, ...(await fromCluster(request, step, terminal, env)) };
    return;
  }
  for (const { job, file } of findCheckpoints(place ?? source, step)) {
    if (!isNamed || job === source) yield { job, ...(await loadModel(file)) };
  }
}

function clusterFor(source: string, env: Env, context: string | undefined) {
  try {
    return accessOf(env, context);
  } catch (error) {
    const message = `no run here has trained a job "${source}", and ${(error as Error).message}`;
    throw new CommandProblem('BadInput', message, error);
  }
}

async function fromCluster({ source, ...request }: Source, step: WantedCheckpoint, terminal: Terminal, env: Env) {
  const access = clusterFor(source, env, request.context);
  const { kubeconfig } = access;
  const namespace = request.namespace ?? access.namespace ?? 'default';
  const client = new KubeClient({
    kubeconfig,
    clock: systemClock,
    random: () => terminal.random(),
    userAgent: 'hayate-export',
  });
  try {
    const { name, bytes } = await downloadCheckpoint(client, kubeconfig, { namespace, name: source }, step);
    return await loadModel(name, bytes);
  } catch (error) {
    if (error instanceof ApiError) {
      const also = error.code === 404 ? `nothing here is called ${source}, and on ` : '';
      throw new CommandProblem('BadInput', `${also}cluster ${access.context}: ${error.answer}`, error);
    }
    if (!(error instanceof ExecError)) throw error;
    const advice = "for a cluster of hayate up, name its folder instead, as in 'hayate export .hayate'";
    throw new CommandProblem('BadInput', `${error.message}; ${advice}`, error);
  } finally {
    await client.close();
  }
}
