"""Calls the echo test of the Janus server at the URL in the argument, and prints the number of
audio frames that came back."""

import asyncio
import json
import sys
import urllib.request
from typing import Any

from aiortc import AudioStreamTrack, RTCConfiguration, RTCPeerConnection, RTCSessionDescription


def request(path: str, **message: object) -> Any:
    body = json.dumps(message | {"transaction": "1"}).encode() if message else None
    with urllib.request.urlopen(sys.argv[1] + path, body, timeout=60) as response:
        return json.load(response)


async def call() -> None:
    session = f"/{request('', janus='create')['data']['id']}"
    handle = request(session, janus="attach", plugin="janus.plugin.echotest")["data"]["id"]
    peer = RTCPeerConnection(RTCConfiguration(iceServers=[]))  # The default is a public STUN server.
    peer.addTrack(AudioStreamTrack())
    await peer.setLocalDescription(await peer.createOffer())
    offer = {"type": "offer", "sdp": peer.localDescription.sdp, "trickle": False}
    request(f"{session}/{handle}", janus="message", body={"audio": True}, jsep=offer)
    while not (answer := request(session).get("jsep")):
        pass
    await peer.setRemoteDescription(RTCSessionDescription(answer["sdp"], "answer"))
    [receiver] = peer.getReceivers()
    print(len([await asyncio.wait_for(receiver.track.recv(), 60) for _ in range(50)]))
    await peer.close()


asyncio.run(call())
