"""A connection attempt that fails or is cancelled must close its socket only once.

After the first close, the descriptor's number belongs to the next file that is opened, such as a spool or block file.
"""

import subprocess
import sys

PROGRAM = """
import asyncio, os, socket, struct, threading, time
from contextlib import suppress
import aiohttp
from ledgerd.base.runtime.python_process import run_main

server = socket.create_server(("127.0.0.1", 0))
may_reset = threading.Semaphore(0)

def reset_connections():
    while True:
        connection, _ = server.accept()
        may_reset.acquire()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.close()

sockets, stale = [], []

class CheckedSocket(socket.socket):
    def close(self):
        if self.fileno() != -1 and not self.owns_descriptor():
            stale.append(self.detach())
        super().close()

    def owns_descriptor(self):
        with suppress(OSError):
            return os.fstat(self.fileno()).st_ino == self.inode
        return False

def new_socket(address):
    made = CheckedSocket(*address[:3])
    made.inode = os.fstat(made.fileno()).st_ino
    sockets.append(made)
    return made

async def main():
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(socket_factory=new_socket)) as session:
        for attempt in range(24):
            dial = asyncio.create_task(session.get(f"https://127.0.0.1:{server.getsockname()[1]}"))
            for turn in range(12):
                await asyncio.sleep(0)
                # The reset, or the cancellation, comes in a different turn of the event loop each time.
                if turn == attempt % 12 and attempt < 12:
                    may_reset.release()
                    time.sleep(0.02)
                elif turn == attempt % 12:
                    dial.cancel()
            with suppress(aiohttp.ClientError, asyncio.CancelledError):
                await dial
    for made in sockets:
        made.close()
    print(len(sockets), len(stale))
    return 0

threading.Thread(target=reset_connections, daemon=True).start()
run_main(main())
"""


def test_reset_and_cancelled_dials_close_no_other_file():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    dialled, closed_twice = map(int, done.stdout.split())
    assert dialled >= 10
    assert closed_twice == 0
