import{d as o}from"/assets/chunk-UTEG4KRG.js";import"/assets/chunk-R26WJKJL.js";import"/assets/chunk-BQPDIOHL.js";import"/assets/chunk-VI5WWY64.js";export{o as CommitDialog};
