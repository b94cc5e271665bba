import{d as o}from"/assets/chunk-CAJCBH63.js";import"/assets/chunk-7GXIACIL.js";import"/assets/chunk-7SMGR3CX.js";import"/assets/chunk-TN4WIKLX.js";export{o as CommitDialog};
