/**
 * Handles SIGTERM until the operator or worker has installed its own handler. The image entry points preload this file.
 * The kernel ignores SIGTERM for a container's PID 1 if there is no handler. A worker takes a second or more to load,
 * and a pod deleted during that time would run until the kubelet kills it 30 s later.
 */
process.on('SIGTERM', () => {
  if (process.listenerCount('SIGTERM') === 1) process.exit(143);
});
