import{d as o}from"/assets/chunk-OJ72DCGN.js";import"/assets/chunk-6Q2AW4V4.js";import"/assets/chunk-H53MN3RS.js";export{o as CommitDialog};
