import { existsSync } from 'node:fs';
import { homedir } from 'node:os';
import path from 'node:path';
import { KubeConfig } from '@kubernetes/client-node';

export interface ClusterAccess {
  /** Merged kubeconfig for KubeClient, with `context` as its current context. */
  kubeconfig: string;
  context: string;
  server: string;
  namespace: string | undefined;
}

/** There is no usable kubeconfig; the message says what to do. */
export class KubeconfigError extends Error {
  override readonly name = 'KubeconfigError';
  readonly code = 'BadKubeconfig';
  readonly retryable = false;
}

/** The files that kubectl would read: KUBECONFIG if set, otherwise ~/.kube/config. */
function kubeconfigFiles({ KUBECONFIG = '' }: Readonly<Record<string, string | undefined>>): string[] {
  const named = KUBECONFIG.split(path.delimiter).filter((file) => file !== '');
  return named.length > 0 ? named : [path.join(homedir(), '.kube', 'config')];
}

/**
 * Finds the cluster that kubectl would use. If several files define an entry, the first wins. Missing files are
 * ignored.
 * @param contextName defaults to the current context
 * @throws KubeconfigError
 */
export function clusterAccess(
  env: Readonly<Record<string, string | undefined>>,
  contextName: string | undefined,
): ClusterAccess {
  const files = kubeconfigFiles(env);
  const configs = files.filter((file) => existsSync(file)).map(load);
  if (configs.length === 0) {
    throw new KubeconfigError(
      `there is no kubeconfig at ${files.join(' or ')}; set KUBECONFIG to your cluster's kubeconfig file`,
    );
  }
  const merged = new KubeConfig();
  merged.loadFromOptions({
    clusters: firstOfName(configs.flatMap((config) => config.getClusters())),
    users: firstOfName(configs.flatMap((config) => config.getUsers())),
    contexts: firstOfName(configs.flatMap((config) => config.getContexts())),
    currentContext: contextName ?? configs.map((config) => config.getCurrentContext()).find(Boolean),
  });
  const context = merged.getCurrentContext();
  const cluster = merged.getCurrentCluster();
  if (!context || !cluster) throw new KubeconfigError(contextProblem(merged, contextName, files));
  const namespace = merged.getContextObject(context)?.namespace;
  return { kubeconfig: merged.exportConfig(), context, server: cluster.server, namespace: namespace || undefined };
}

function load(file: string): KubeConfig {
  const config = new KubeConfig();
  try {
    config.loadFromFile(file);
  } catch (error) {
    throw new KubeconfigError(`${file} is not a valid kubeconfig: ${(error as Error).message.split('\n')[0]}`, {
      cause: error,
    });
  }
  return config;
}

function firstOfName<T extends { name: string }>(entries: readonly T[]): T[] {
  return entries.filter((entry, at) => entries.findIndex(({ name }) => name === entry.name) === at);
}

function contextProblem(config: KubeConfig, contextName: string | undefined, files: readonly string[]): string {
  const names = config.getContexts().map(({ name }) => name);
  const choice = names.length === 0 ? 'it has none' : `it has ${names.join(', ')}`;
  const context = config.getCurrentContext();
  const where = files.join(' or ');
  if (!context) return `no context is selected in ${where}: give one with --context; ${choice}`;
  if (!names.includes(context)) return `there is no context ${context} in ${where}; ${choice}`;
  return `context ${contextName ?? context} in ${where} refers to a cluster that is not defined there`;
}
