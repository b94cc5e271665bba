import{c as o}from"/assets/chunk-CU4XJ6QN.js";import"/assets/chunk-LPK7OIKA.js";import"/assets/chunk-G767HZCL.js";export{o as SourceDialog};
