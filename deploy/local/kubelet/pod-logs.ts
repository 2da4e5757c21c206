import type { LogSource } from '../api/logs.ts';
import { readLog } from './logs/read-log.ts';
import { logPath, type RunDirectory } from './pod-process.ts';

/** Serves pod logs. Following stops once `isRunning` returns false. */
export function podLogs(directory: RunDirectory, isRunning: (uid: string) => boolean): LogSource {
  return {
    open({ namespace, name, uid }, options) {
      const path = logPath(directory, { metadata: { namespace, name, uid }, spec: { containers: [] } });
      return readLog(path, options, () => !isRunning(uid), options.signal);
    },
  };
}
