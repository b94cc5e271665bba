import{d as o}from"/assets/chunk-JLW54MGA.js";import"/assets/chunk-JZQORUQO.js";import"/assets/chunk-CLPM7BLI.js";import"/assets/chunk-2KPWS3MU.js";export{o as CommitDialog};
