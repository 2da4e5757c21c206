import { type Channels, startChannels } from '../../worker/communication/channels.ts';
import type { ConnectionCommand, FromRank, RankCommand, RankOptions, ToRank } from './rank-messages.ts';

/**
 * Runs one rank in this process, with JSON options from the first command-line argument. The parent sends commands over
 * IPC. Connection commands are handled here, and all others go to `handleCommand`.
 */
export async function runRank(
  handleCommand: (command: RankCommand, channels: Channels, options: RankOptions) => Promise<FromRank>,
): Promise<void> {
  const options = JSON.parse(process.argv[2]!) as RankOptions;
  const post = (message: FromRank) => process.send!(message);
  try {
    const channels = await startChannels(options);
    channels.onFailure((error) => post(failure(error)));
    process.on('message', (command: ToRank) => {
      const response = isConnectionCommand(command)
        ? link(channels, command)
        : handleCommand(command, channels, options);
      response.then(post, (error: unknown) => post(failure(error)));
    });
    post({ kind: 'listening', endpoint: channels.endpoint });
  } catch (error) {
    post(failure(error));
    process.exitCode = 1;
  }
}

function isConnectionCommand(command: ToRank): command is ConnectionCommand {
  return (
    command.kind === 'connect' || command.kind === 'calibrate' || command.kind === 'close' || command.kind === 'exit'
  );
}

async function link(channels: Channels, command: ConnectionCommand): Promise<FromRank> {
  switch (command.kind) {
    case 'connect':
      await channels.connect(command.peers);
      return { kind: 'connected' };
    case 'calibrate':
      return { kind: 'constants', constants: await channels.calibrate() };
    case 'close':
      await channels.close();
      setImmediate(() => process.exit());
      return { kind: 'closed' };
    case 'exit':
      return process.exit(command.code);
    default:
      throw new Error(`unknown command ${JSON.stringify(command satisfies never)}`);
  }
}

/** Errors with a code are reported to the parent. All others are bugs, and are thrown. */
function failure(error: unknown): FromRank {
  const { code, message, blamedRank } = error as { code?: string; message: string; blamedRank?: number };
  if (code === undefined) throw error;
  return { kind: 'failed', code, message, blamedRank };
}
