"""What a node offers by HTTP: an ASGI application over a narrow view of the node (`view.NodeView`).

Here live the routes, who may call them, and how things look in HTTP. Sockets, time and tasks are the server's, which
runs the application and implements that view (`server/web/listener.py`). Only a node with an http-port loads this folder.
"""
