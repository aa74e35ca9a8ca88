"""The commands for everyday work with many keys: `ls`, `export` and `import`."""
