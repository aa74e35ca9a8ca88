"""The longest step that blocks a node, and the node that measures its steps."""
